package memberlist

import "sync"

// partsOfTests has what tests turn off, as *protocolParts by *Config.
var partsOfTests sync.Map

// turnedOff returns the mechanisms that a node with this configuration does not get.
func turnedOff(cfg *Config) *protocolParts {
	p, _ := partsOfTests.LoadOrStore(cfg, new(protocolParts))
	return p.(*protocolParts)
}

// turnOffParts disables them in a running node.
func turnOffParts(m *Memberlist, cfg *Config) {
	if p, ok := partsOfTests.LoadAndDelete(cfg); ok {
		m.engine.step(func(c *core, _ instant) { c.without = *p.(*protocolParts) })
	}
}
