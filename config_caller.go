package memberlist

// This file handles what a node still shares with the caller's Config: the delegates that are set
// after Create, and the values that Create writes back.

import "cmp"

// effectiveDelegate returns the Delegate that was set at Create or, if that was nil, the one that
// the application has set in its own Config since. A node runs on a copy of that Config, so
// c.Delegate alone would miss a delegate that was set late.
func (c *Config) effectiveDelegate() Delegate {
	return copiedOrLate(c.Delegate, &c.callerConfig().Delegate)
}

// effectiveEvents is like effectiveDelegate, but returns the EventDelegate.
func (c *Config) effectiveEvents() EventDelegate {
	return copiedOrLate(c.Events, &c.callerConfig().Events)
}

// effectiveConflict is like effectiveDelegate, but returns the ConflictDelegate.
func (c *Config) effectiveConflict() ConflictDelegate {
	return copiedOrLate(c.Conflict, &c.callerConfig().Conflict)
}

// effectiveMerge is like effectiveDelegate, but returns the MergeDelegate.
func (c *Config) effectiveMerge() MergeDelegate {
	return copiedOrLate(c.Merge, &c.callerConfig().Merge)
}

// effectiveAlive is like effectiveDelegate, but returns the AliveDelegate.
func (c *Config) effectiveAlive() AliveDelegate {
	return copiedOrLate(c.Alive, &c.callerConfig().Alive)
}

// effectivePing returns the PingDelegate. Unlike the other accessors, it prefers the caller's
// Config, because Serf's tests replace the PingDelegate of a running node there.
func (c *Config) effectivePing() PingDelegate { return cmp.Or(c.callerConfig().Ping, c.Ping) }

// callerConfig returns the Config that was passed to Create, which is c itself if c is not a node's
// copy.
func (c *Config) callerConfig() *Config { return cmp.Or(c.original, c) }

// copiedOrLate returns the delegate that Create copied, or *late if that delegate is nil. It does
// not read *late otherwise, because the caller may be modifying its Config for another node.
func copiedOrLate[D comparable](copied D, late *D) D {
	if copied != *new(D) {
		return copied
	}
	return *late
}

// writeBack stores the keyring and ports that Create chose in the caller's Config. It skips values
// that are already there, because another node may share that Config.
func (c *Config) writeBack() {
	if c.original.Keyring != c.Keyring {
		c.original.Keyring = c.Keyring
	}
	if c.original.BindPort != c.BindPort {
		c.original.BindPort = c.BindPort
		c.original.AdvertisePort = c.AdvertisePort
		c.original.autoPort = c.autoPort
	}
}
