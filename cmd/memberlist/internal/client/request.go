package client

// This file sends the requests that travel on streams: for a member list, for a journal, and to
// forget a member.

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"time"

	"github.com/memberlist/memberlist"
)

// List fetches the member list of the node at target, which has the form "[name/]address".
func (c *Client) List(ctx context.Context, target string) (*List, error) {
	name, addr, err := ParseTarget(target)
	if err != nil {
		return nil, err
	}
	return c.RequestList(ctx, Request{Name: name, Addr: addr})
}

// Request describes a request to one node. Only Addr is required.
type Request struct {
	Name string // with TLS, the node's certificate must be valid for this name
	Addr string

	// Conn is the result of Connect for Addr, which the request uses instead of connecting.
	Conn *Conn
	// InspectCertificate receives the node's certificate, even if that is not valid.
	InspectCertificate func(*x509.Certificate)
}

// RequestList is like List for a request with further settings.
func (c *Client) RequestList(ctx context.Context, r Request) (*List, error) {
	if r.Conn != nil {
		defer r.Conn.closeUnused()
	}
	options, err := c.peekOptions(r)
	if err != nil {
		return nil, err
	}
	found, key, err := tryEachKey(ctx, r.Addr, options, memberlist.Peek)
	if key != nil {
		// Pings need this key too, and other nodes probably use it.
		err = options.Keyring.UseKey(key)
	}
	if err != nil {
		return nil, err
	}
	return newList(found), nil
}

// Journal fetches a node's journal, and waits for up to timeout with each key.
func (c *Client) Journal(ctx context.Context, name, addr string, timeout time.Duration) (*memberlist.Journal, error) {
	options, err := c.peekOptions(Request{Name: name, Addr: addr})
	if err != nil {
		return nil, err
	}
	options.Timeout = timeout
	journal, _, err := tryEachKey(ctx, addr, options, memberlist.PeekJournal)
	return journal, err
}

// Forget removes a dead member through the node at target. It tries only one key, so the caller
// must have fetched that node's member list, which selects the key.
func (c *Client) Forget(ctx context.Context, target, member string) error {
	name, addr := SplitName(target)
	options, err := c.peekOptions(Request{Name: name, Addr: addr})
	if err != nil {
		return err
	}
	return preferSetupError(memberlist.ForgetAt(ctx, addr, member, options))
}

// peekOptions returns the library's options for a request.
func (c *Client) peekOptions(r Request) (memberlist.PeekOptions, error) {
	ring, err := c.loadKeys()
	if err != nil {
		return memberlist.PeekOptions{}, err
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return memberlist.PeekOptions{}, err
	}
	if c.options.Transport != TransportStandard {
		r.Name = "" // these applications do not have certificates for their node names
	}
	if secure != nil {
		c.verifyByName(secure, cmp.Or(secure.ServerName, r.Name), r.InspectCertificate)
	}
	options := memberlist.PeekOptions{
		Label: c.options.Label, Keyring: ring, TLS: secure, Timeout: c.options.Timeout, Dial: c.dialer.dial,
	}
	if r.Conn != nil {
		options.Dial = r.Conn.dial
	}
	return c.withTransport(options)
}

// tryEachKey sends a request with each key of options.Keyring, beginning with the primary key,
// until the node does not reject the key. If the request succeeds with a key other than the
// primary key, that key is returned too.
func tryEachKey[T any](ctx context.Context, addr string, options memberlist.PeekOptions,
	request func(context.Context, string, memberlist.PeekOptions) (*T, error),
) (result *T, otherKey []byte, err error) {
	keys := options.Keyring.GetKeys()
	result, err = request(ctx, addr, options)
	for i := 1; i < len(keys) && errors.Is(err, memberlist.ErrDecrypt); i++ {
		if options.Keyring, err = memberlist.NewKeyring(keys, keys[i]); err != nil {
			return nil, nil, err
		}
		if result, err = request(ctx, addr, options); err == nil {
			return result, keys[i], nil
		}
	}
	return result, nil, preferSetupError(err)
}
