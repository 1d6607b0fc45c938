package memberlist

import "cmp"

// A node has a copy of the settings with which it was created. This file has what it still shares with the Config of its
// caller.

// The delegates of a running node are those that it was created with. If one was missing, the program may have set it in
// its own Config since then.
func (c *Config) givenDelegate() Delegate         { return orLate(c.Delegate, &c.original().Delegate) }
func (c *Config) givenEvents() EventDelegate      { return orLate(c.Events, &c.original().Events) }
func (c *Config) givenConflict() ConflictDelegate { return orLate(c.Conflict, &c.original().Conflict) }
func (c *Config) givenMerge() MergeDelegate       { return orLate(c.Merge, &c.original().Merge) }
func (c *Config) givenAlive() AliveDelegate       { return orLate(c.Alive, &c.original().Alive) }

// givenPing prefers the Config of the caller: programs such as Serf replace the PingDelegate of a running node there.
func (c *Config) givenPing() PingDelegate { return cmp.Or(c.original().Ping, c.Ping) }

// original returns the Config of the caller.
func (c *Config) original() *Config { return cmp.Or(c.given, c) }

// orLate returns the delegate that was copied. It reads late only if there is none, since the caller may be changing its
// Config for another node.
func orLate[D comparable](copied D, late *D) D {
	if copied != *new(D) {
		return copied
	}
	return *late
}

// report writes into the Config of the caller what Create has decided, unless that is there: another node may have the
// same one.
func (c *Config) report() {
	if c.given.Keyring != c.Keyring {
		c.given.Keyring = c.Keyring
	}
	if c.given.BindPort != c.BindPort {
		c.given.BindPort, c.given.AdvertisePort, c.given.chosenPort = c.BindPort, c.AdvertisePort, c.chosenPort
	}
}
