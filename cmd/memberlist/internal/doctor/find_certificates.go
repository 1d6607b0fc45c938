package doctor

import (
	"fmt"
	"time"
)

// This file checks the validity period of a node's certificate against this host's clock.

// certExpiryWarning is how long before its expiry a certificate is reported, provided that at most a
// fifth of its lifetime is left.
const certExpiryWarning = 14 * 24 * time.Hour

// findInvalidPeriod returns a finding if the certificate is not valid now, or expires soon.
func findInvalidPeriod(p *checkedNode, now time.Time) []finding {
	format := func(t time.Time) string { return t.UTC().Format("2006-01-02 at 15:04 UTC") }
	f := finding{Kind: findingCertificate, Nodes: []string{p.name}}
	switch left := p.notAfter.Sub(now); {
	case p.notAfter.IsZero():
		return nil
	case left < 0:
		f.Text = fmt.Sprintf("The certificate of %s expired on %s, according to this host's clock, which shows %s.",
			p.name, format(p.notAfter), format(now))
		f.Advice = "If that clock is right, replace the certificate, because the other nodes reject it."
	case now.Before(p.notBefore):
		f.Text = fmt.Sprintf("The certificate of %s is not valid until %s, but this host's clock shows %s.",
			p.name, format(p.notBefore), format(now))
		f.Advice = "A clock is wrong. Compare the clocks of this host, " + p.name + " and the certificate's issuer. " +
			"If the issuer's clock was wrong, replace the certificate."
	case left <= min(p.notAfter.Sub(p.notBefore)/5, certExpiryWarning):
		f.Text = fmt.Sprintf("The certificate of %s expires on %s. After that, the other nodes will reject it.",
			p.name, format(p.notAfter))
		f.Advice = "Replace the certificate."
	default:
		return nil
	}
	return []finding{f}
}
