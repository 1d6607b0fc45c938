//go:build linux

package kernel

// This file builds a cluster's network from namespaces and a bridge, and filters its traffic.

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
)

// namespacePrefix begins the name of every network namespace that this package creates. The process
// ID follows it, so that a later run can remove the namespaces of a run that was killed.
const namespacePrefix = "memberlist-"

// CheckRequirements returns an error if this machine lacks something that the package needs.
func CheckRequirements() error {
	if os.Geteuid() != 0 {
		return errors.New("creating network namespaces requires root")
	}
	for program, source := range map[string]string{"ip": "iproute2", "nft": "nftables"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("command %s not found; on Debian, install the package %s", program, source)
		}
	}
	n, err := newNetwork(1)
	if err != nil {
		return fmt.Errorf("cannot create a test network: %w", err)
	}
	n.close()
	return nil
}

// A network has one namespace per node. The bridge that connects them is in a namespace of its own,
// so the host's network is not changed.
type network struct {
	bridge     string   // the namespace of the bridge
	namespaces []string // the namespaces of the nodes
}

var numNetworks atomic.Int64

// newNetwork creates a network in which node i has the address addressOf(i).
func newNetwork(size int) (*network, error) {
	name := fmt.Sprintf("%s%d-%d", namespacePrefix, os.Getpid(), numNetworks.Add(1))
	n := &network{bridge: name}
	commands := []string{"netns add " + n.bridge}
	for i := range size {
		n.namespaces = append(n.namespaces, name+"-"+strconv.Itoa(i))
		commands = append(commands, "netns add "+n.namespaces[i])
	}
	if err := ip("", commands...); err != nil {
		n.close()
		return nil, err
	}
	if err := n.connect(); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

func (n *network) connect() error {
	commands := []string{"link add bridge type bridge", "link set bridge up"}
	for i, namespace := range n.namespaces {
		commands = append(commands,
			fmt.Sprintf("link add %s type veth peer name eth0 address %s netns %s", port(i), hardwareAddressOf(i), namespace),
			fmt.Sprintf("link set %s master bridge up", port(i)))
	}
	if err := ip(n.bridge, commands...); err != nil {
		return err
	}
	for i, namespace := range n.namespaces {
		commands := []string{"link set lo up", "link set eth0 up", "address add " + addressOf(i) + "/16 dev eth0"}
		// The kernel allows only 1024 neighbor entries across all namespaces, but does not count
		// permanent entries.
		for other := range n.namespaces {
			if other != i {
				commands = append(commands, fmt.Sprintf("neighbor add %s lladdr %s dev eth0 nud permanent", addressOf(other), hardwareAddressOf(other)))
			}
		}
		if err := ip(namespace, commands...); err != nil {
			return err
		}
	}
	return nil
}

// port returns the name of the bridge port to which a node is connected.
func port(node int) string { return "port" + strconv.Itoa(node) }

func ports(nodes []int) []string {
	var names []string
	for _, node := range nodes {
		names = append(names, port(node))
	}
	return names
}

// addressOf returns the initial address of a node.
func addressOf(node int) string { return fmt.Sprintf("10.0.0.%d", node+1) }

func hardwareAddressOf(node int) string { return fmt.Sprintf("02:00:00:00:00:%02x", node+1) }

func (n *network) close() {
	for _, name := range append(n.namespaces, n.bridge) {
		ip("", "netns delete "+name) // fails only if the namespace was never created
	}
}

// filter replaces the rules by which the bridge drops frames, which ends any earlier fault that
// used them. With no rules, nothing is dropped.
func (n *network) filter(rules ...string) error {
	return nft(n.bridge, "bridge", "forward", rules)
}

// filterInput replaces the rules for the packets that a node receives.
func (n *network) filterInput(node int, rules ...string) error {
	return nft(n.namespaces[node], "inet", "input", rules)
}

// matchFrames returns the beginning of a rule that matches frames from one set of nodes to another.
func matchFrames(from, to []int) string {
	return fmt.Sprintf("iifname { %s } oifname { %s } ", strings.Join(ports(from), ", "), strings.Join(ports(to), ", "))
}

// nft atomically replaces the table "faults" in a namespace.
func nft(namespace, family, hook string, rules []string) error {
	table := family + " faults"
	script := fmt.Sprintf("table %s\ndelete table %s\ntable %s {\nchain faults {\ntype filter hook %s priority 0\n%s\n}\n}\n",
		table, table, table, hook, strings.Join(rules, "\n"))
	return run(script, "ip", "netns", "exec", namespace, "nft", "-f", "-")
}

// ip runs a batch of ip commands in a namespace, or in this process's namespace if the name is
// empty.
func ip(namespace string, commands ...string) error {
	args := []string{"-batch", "-"}
	if namespace != "" {
		args = []string{"-netns", namespace, "-batch", "-"}
	}
	return run(strings.Join(commands, "\n")+"\n", "ip", args...)
}

func run(input, program string, args ...string) error {
	command := exec.Command(program, args...)
	command.Stdin = strings.NewReader(input)
	// Use a separate process group, so that an interrupt from the terminal cannot stop a cleanup
	// command.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if out, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", program, strings.Join(args, " "), err, out)
	}
	return nil
}

// replaceBridge replaces the bridge with a software switch until restore is called.
func (n *network) replaceBridge(spec switchSpec) (restore func() error, err error) {
	var detach, attach []string
	for i := range n.namespaces {
		spec.Ports = append(spec.Ports, port(i))
		detach = append(detach, "link set "+port(i)+" nomaster")
		attach = append(attach, "link set "+port(i)+" master bridge")
	}
	command, err := childCommand(n.bridge, switchRole, spec)
	if err != nil {
		return nil, err
	}
	stdin, err := command.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := ip(n.bridge, detach...); err != nil {
		return nil, err
	}
	restore = func() error {
		stdin.Close()
		command.Wait()
		return ip(n.bridge, attach...)
	}
	if err := command.Start(); err != nil {
		return nil, errors.Join(err, ip(n.bridge, attach...))
	}
	if _, err := bufio.NewReader(stdout).ReadString('\n'); err != nil {
		return nil, errors.Join(fmt.Errorf("the switch did not start: %w", err), restore())
	}
	go io.Copy(io.Discard, stdout)
	return restore, nil
}

// RemoveLeftovers removes the network namespaces of runs that were killed.
func RemoveLeftovers() error {
	entries, err := os.ReadDir("/run/netns")
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, entry := range entries {
		rest, ours := strings.CutPrefix(entry.Name(), namespacePrefix)
		text, _, _ := strings.Cut(rest, "-")
		owner, err := strconv.Atoi(text)
		if !ours || err != nil || syscall.Kill(owner, 0) == nil {
			continue
		}
		if err := ip("", "netns delete "+entry.Name()); err != nil {
			return err
		}
	}
	return nil
}
