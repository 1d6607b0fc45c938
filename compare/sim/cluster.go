package sim

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/memberlist/memberlist/compare/node"
	"github.com/memberlist/memberlist/compare/simnet"
)

// Cluster is a group of nodes on one network. It records what each of them believes. A node has
// a number, which determines its name. A node that returns has the same number and name.
type Cluster struct {
	Net     *simnet.Network
	options ClusterOptions

	mu         sync.Mutex // protects all following fields
	slots      []slot
	addresses  map[string]int32 // starting at 1, in the order of use
	changes    []Change
	wrong      int                         // number of wrong entries in the views of all running nodes
	wholeSince time.Duration               // when wrong last became 0
	onChange   func(observer, subject int) // may be nil
}

// ClusterOptions configure a cluster.
type ClusterOptions struct {
	Size     int
	Spare    int // numbers for nodes that are started later
	Library  node.Library
	Other    node.Library // if set, it runs every second node
	Seed     uint64
	Log      io.Writer
	Preset   string                         // of both libraries: "" is LAN, see [node.Options]
	Settings []string                       // for both libraries
	Rejoin   bool                           // each node joins the first three again and again
	Program  func(number int) node.Delegate // may be nil
	Adjust   func(number int, config any)   // changes the configuration of a node; may be nil

	Processors []*simnet.Processor // each runs some of the nodes; without any, work takes no time
}

// Change is an event that a node reported to its program.
type Change struct {
	At       time.Duration
	Observer int
	Subject  int
	Present  bool // joined or was updated; otherwise it left or died
}

// slot is the place of a node with a number.
type slot struct {
	node     node.Node
	endpoint *simnet.Endpoint
	live     bool
	addr     int32   // the address at which the node can be reached, or 0 if it is not running
	view     []int32 // the address of each number as this node sees it, or 0 if it is not a member
}

// NewCluster creates a cluster without any running node.
func NewCluster(options ClusterOptions) *Cluster {
	c := &Cluster{
		Net:       simnet.NewNetwork(simnet.LAN(), options.Seed),
		options:   options,
		slots:     make([]slot, options.Size+options.Spare),
		addresses: make(map[string]int32),
	}
	for i := range c.slots {
		c.slots[i].view = make([]int32, len(c.slots))
	}
	return c
}

// Form lets all nodes join through the first one, one after the other. It returns an error if they do
// not know each other five minutes later.
func (c *Cluster) Form() error {
	for i := range c.options.Size {
		if err := c.Start(i); err != nil {
			return err
		}
		if i == 0 {
			continue
		}
		if _, err := c.Node(i).Join(c.Addr(0)); err != nil {
			return err
		}
	}
	if _, whole := c.AwaitWhole(5 * time.Minute); !whole {
		return fmt.Errorf("sim: %d nodes did not find together: %d wrong entries", c.options.Size, c.Wrong())
	}
	return nil
}

// Close stops all nodes and the network, and waits until the goroutines and timers that the
// libraries leave behind have ended.
func (c *Cluster) Close() {
	for i := range c.slots {
		c.Kill(i)
	}
	c.Net.Close()
	time.Sleep(2 * time.Minute)
}

func nodeName(number int) string { return fmt.Sprintf("n%03d", number) }

func numberOf(name string) int {
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	must(err)
	return number
}

// Start starts the node with the given number at a new address. The node knows no other.
func (c *Cluster) Start(number int) error {
	library := c.options.Library
	if c.options.Other != nil && number%2 == 1 {
		library = c.options.Other
	}
	endpoint := c.Net.Listen(c.Net.NewAddr())
	if p := c.options.Processors; len(p) > 0 {
		endpoint.RunOn(p[number%len(p)])
	}
	c.mu.Lock()
	c.slots[number].endpoint = endpoint
	c.place(number, c.addressNumber(endpoint.Addr().String()))
	c.mu.Unlock()
	o := node.Options{
		Name: nodeName(number), Endpoint: endpoint, EnableCompression: true, Preset: c.options.Preset, Settings: c.options.Settings, Log: c.options.Log,
		Program: node.Program{Changed: func(kind string, m node.Member) { c.changed(number, endpoint, kind, m) }},
	}
	if c.options.Program != nil {
		o.Delegate = c.options.Program(number)
	}
	if c.options.Adjust != nil {
		o.Adjust = func(config any) { c.options.Adjust(number, config) }
	}
	n, err := library.Start(o)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.slots[number].node = n
	if c.options.Rejoin && err == nil {
		go c.rejoin(number, n)
	}
	return err
}

// rejoin lets a node join the first three every 30 s, as long as it runs. It finds them at their present addresses, as by
// their names.
func (c *Cluster) rejoin(number int, n node.Node) {
	const pause = 30 * time.Second
	time.Sleep(pause * time.Duration(number) / time.Duration(len(c.slots))) // processes do not start at the same moment
	for ; c.Node(number) == n; time.Sleep(pause) {
		for seed := range min(3, c.options.Size) {
			if seed != number && c.Endpoint(seed) != nil { // it may not have been started yet
				n.Join(c.Addr(seed))
			}
		}
	}
}

// Kill stops a node without a leave, if it is running.
func (c *Cluster) Kill(number int) {
	c.mu.Lock()
	s := &c.slots[number]
	n, endpoint := s.node, s.endpoint
	s.node = nil
	c.place(number, 0)
	c.mu.Unlock()
	if n != nil {
		endpoint.Close()
		n.Shutdown()
	}
}

// Leave lets a node leave, and then stops it.
func (c *Cluster) Leave(number int, timeout time.Duration) {
	c.mu.Lock()
	n := c.slots[number].node
	c.place(number, 0)
	c.mu.Unlock()
	if n != nil {
		n.Leave(timeout)
	}
	c.Kill(number)
}

// Node returns the running node of a number, or nil.
func (c *Cluster) Node(number int) node.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.slots[number].node
}

// Endpoint returns the endpoint of a number.
func (c *Cluster) Endpoint(number int) *simnet.Endpoint {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.slots[number].endpoint
}

// Addr returns the address of a number in the form for Join.
func (c *Cluster) Addr(number int) string { return c.Endpoint(number).Addr().String() }

// Wrong returns the number of wrong entries in the views of running nodes. An entry is wrong if
// a running node is missing or has another address, or if any other node is listed.
func (c *Cluster) Wrong() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wrong
}

// AwaitWhole waits until all views are right, or until the limit. It returns the time that this
// took, with an error of at most a tenth of a second if the limit was reached.
func (c *Cluster) AwaitWhole(limit time.Duration) (took time.Duration, whole bool) {
	for start := c.Net.Now(); ; time.Sleep(100 * time.Millisecond) {
		c.mu.Lock()
		since, wrong := c.wholeSince, c.wrong
		c.mu.Unlock()
		if wrong == 0 {
			return max(0, since-start), true
		}
		if c.Net.Now()-start >= limit {
			return limit, false
		}
	}
}

// Changes returns all changes so far that match the filter.
func (c *Cluster) Changes(filter func(Change) bool) []Change {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.changes), func(change Change) bool { return !filter(change) })
}

// Check compares the recorded views with the member lists of the nodes. It returns an error for
// the first difference.
func (c *Cluster) Check() error {
	for i := range c.slots {
		n := c.Node(i)
		if n == nil {
			continue
		}
		members := n.Members()
		c.mu.Lock()
		view := make([]int32, len(c.slots))
		for _, m := range members {
			view[numberOf(m.Name)] = c.addressNumber(m.Addr)
		}
		view[i] = c.slots[i].view[i]
		right := slices.Equal(view, c.slots[i].view)
		c.mu.Unlock()
		if !right {
			return fmt.Errorf("sim: %s lists %v, but told of something else", nodeName(i), members)
		}
	}
	return nil
}

// addressNumber returns the number of an address. The caller holds c.mu.
func (c *Cluster) addressNumber(addr string) int32 {
	number := c.addresses[addr]
	if number == 0 {
		number = int32(len(c.addresses) + 1)
		c.addresses[addr] = number
	}
	return number
}

// place records that a number can be reached at an address from now on, or, with 0, that it cannot. A
// node that starts knows nobody. The caller holds c.mu.
func (c *Cluster) place(number int, addr int32) {
	s := &c.slots[number]
	change := 0
	if s.live {
		change -= c.wrongAt(s)
	}
	s.live = false
	for i := range c.slots {
		if o := &c.slots[i]; o.live {
			change += one(o.view[number] != addr) - one(o.view[number] != s.addr)
		}
	}
	s.addr, s.live = addr, addr != 0
	if s.live {
		clear(s.view)
		change += c.wrongAt(s)
	}
	c.addWrong(change)
}

// wrongAt counts the wrong entries in the view of a node. The caller holds c.mu.
func (c *Cluster) wrongAt(s *slot) int {
	wrong := 0
	for i, addr := range s.view {
		wrong += one(addr != c.slots[i].addr)
	}
	return wrong
}

func one(is bool) int {
	if is {
		return 1
	}
	return 0
}

// addWrong changes the number of wrong entries. The caller holds c.mu.
func (c *Cluster) addWrong(change int) {
	before := c.wrong
	c.wrong += change
	if before != 0 && c.wrong == 0 {
		c.wholeSince = c.Net.Now()
	}
}

// changed records an event. It ignores events of an earlier run of the same number, and those about
// artificial members.
func (c *Cluster) changed(observer int, endpoint *simnet.Endpoint, kind string, m node.Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s, subject := &c.slots[observer], numberOf(m.Name)
	if s.endpoint != endpoint || !s.live || subject >= len(c.slots) {
		return
	}
	if c.onChange != nil {
		c.onChange(observer, subject)
	}
	addr, truth := int32(0), c.slots[subject].addr
	if kind != "leave" {
		addr = c.addressNumber(m.Addr)
	}
	c.addWrong(one(addr != truth) - one(s.view[subject] != truth))
	s.view[subject] = addr
	c.changes = append(c.changes, Change{c.Net.Now(), observer, subject, addr != 0})
}
