//go:build linux

package kernel

// This file offers the network to tests that run programs of their own.

// Hosts is a private network of namespaces. It needs root and the command ip.
type Hosts struct{ network *network }

// NewHosts creates the hosts. The caller must call Close.
func NewHosts(count int) (*Hosts, error) {
	n, err := newNetwork(count)
	if err != nil {
		return nil, err
	}
	return &Hosts{n}, nil
}

// Namespace returns the name of a host's network namespace.
func (h *Hosts) Namespace(host int) string { return h.network.namespaces[host] }

// IP returns the address of a host.
func (h *Hosts) IP(host int) string { return addressOf(host) }

// Unplug detaches hosts from the bridge. Their peers have permanent neighbor entries, so packets and
// dials are lost without an error.
func (h *Hosts) Unplug(hosts ...int) error {
	var commands []string
	for _, name := range ports(hosts) {
		commands = append(commands, "link set "+name+" nomaster")
	}
	return ip(h.network.bridge, commands...)
}

// Split moves hosts to a second bridge, so that they can reach only each other. As with Unplug,
// other packets and dials are lost without an error. It can be called only once.
func (h *Hosts) Split(hosts ...int) error {
	commands := []string{"link add second type bridge", "link set second up"}
	for _, name := range ports(hosts) {
		commands = append(commands, "link set "+name+" master second")
	}
	return ip(h.network.bridge, commands...)
}

// Close deletes the namespaces.
func (h *Hosts) Close() { h.network.close() }
