package memberlist

// This file lets a node report that its TLSFiles no longer load.
//
// The function that TLSFiles returns must keep returning the previous configuration without an
// error, and applications wrap that function and clone its results. The fault therefore travels
// inside the tls.Config, in a field that Clone preserves.

import (
	"crypto/tls"
	"sync/atomic"
	"time"
)

// tlsFilesStatus is the current status of the files behind a configuration from TLSFiles. It is
// stored as the ClientSessionCache, in which role it is an empty cache.
type tlsFilesStatus struct {
	fault atomic.Pointer[fileFault] // nil while the files are usable
}

func (*tlsFilesStatus) Get(string) (*tls.ClientSessionState, bool) { return nil, false }

func (*tlsFilesStatus) Put(string, *tls.ClientSessionState) {}

// tlsFilesStatusOf returns the status of the files behind c, or nil if c is not from TLSFiles.
func tlsFilesStatusOf(c *tls.Config) *tlsFilesStatus {
	status, _ := c.ClientSessionCache.(*tlsFilesStatus)
	return status
}

// tlsFilesUser is a TLSTransport, or an application's transport that embeds one.
type tlsFilesUser interface {
	filesStatus() *tlsFilesStatus
	currentSetup() (*tlsSetup, error)
}

func (t *TLSTransport) filesStatus() *tlsFilesStatus {
	return tlsFilesStatusOf(t.current.Load().source)
}

// tlsFilesFault returns why the transport's TLS files are unusable, or nil if they are usable or
// there are none.
func tlsFilesFault(transport Transport) *fileFault {
	if t, ok := transport.(tlsFilesUser); ok {
		if status := t.filesStatus(); status != nil {
			return status.fault.Load()
		}
	}
	return nil
}

// watchTLSFiles starts a goroutine that reloads the node's TLS files once per second until
// Shutdown, even while the node has no connections, and logs each fault once. It does nothing if
// the node does not use TLSFiles.
func watchTLSFiles(deps *nodeDeps) {
	transport := deps.config.Transport
	t, ok := transport.(tlsFilesUser)
	if !ok || t.filesStatus() == nil {
		return
	}
	deps.tasks.start(func() {
		var logged *fileFault
		for sleepContext(deps.lifecycle.ctx, time.Second) {
			_, _ = t.currentSetup() // the next connection reports an error of GetTLS
			if fault := tlsFilesFault(transport); fault != nil && fault != logged {
				deps.log.write(tlsFilesUnusable, fault.err)
				logged = fault
			}
		}
	})
}
