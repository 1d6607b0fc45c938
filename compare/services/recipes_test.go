package services

// This file holds the recipes of docs/tls.md, and checks that the page has the same code.

import (
	"context"
	"crypto/tls"
	"log"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/spiffetls/tlsconfig"
	"github.com/spiffe/go-spiffe/v2/workloadapi"
	"github.com/stretchr/testify/require"

	"github.com/memberlist/memberlist"
)

func spiffeRecipe(config *memberlist.Config) *workloadapi.X509Source {
	source, err := workloadapi.NewX509Source(context.Background()) // uses SPIFFE_ENDPOINT_SOCKET
	if err != nil {
		log.Fatal(err)
	}
	allowed := tlsconfig.AuthorizeOneOf(
		spiffeid.RequireFromString("spiffe://example.org/app"),
		spiffeid.RequireFromString("spiffe://example.org/admin"), // for the memberlist command
	)
	secure := tlsconfig.MTLSClientConfig(source, source, allowed)
	secure.GetCertificate = tlsconfig.GetCertificate(source)
	secure.ClientAuth = tls.RequireAnyClientCert
	config.TLS = &memberlist.TLSTransportConfig{TLS: secure}
	return source
}

func httpsRecipe(files func() (*tls.Config, error)) *http.Server {
	server := &http.Server{Addr: ":8443", TLSConfig: &tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			current, err := files()
			if err != nil {
				return nil, err
			}
			return &current.Certificates[0], nil
		},
	}}
	return server
}

func TestRecipesMatchGuide(t *testing.T) {
	guide := string(must(os.ReadFile("../../docs/tls.md")))
	source := string(must(os.ReadFile("recipes_test.go")))
	for heading, function := range map[string]string{
		"Use SPIFFE":                    "spiffeRecipe",
		"Share certificates with HTTPS": "httpsRecipe",
	} {
		section := between(t, guide, "\n## "+heading+"\n", "\n## ")
		body := between(t, between(t, source, "\nfunc "+function+"(", "\n}\n"), "{", "\n\treturn ")
		require.Equal(t, strings.ReplaceAll(body, "\n\t", "\n"), between(t, section, "```go", "\n```"), heading)
	}
}

// between returns the part of text between the first start and the next end.
func between(t *testing.T, text, start, end string) string {
	t.Helper()
	_, rest, hasStart := strings.Cut(text, start)
	part, _, hasEnd := strings.Cut(rest, end)
	require.True(t, hasStart && hasEnd, "%q is missing, or is not followed by %q", start, end)
	return part
}
