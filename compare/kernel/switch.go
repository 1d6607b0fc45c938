//go:build linux

package kernel

// This file is the child process that delays, reorders and duplicates Ethernet frames.

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// switchSpec configures a switch process. The switch delays each frame by a random time of up to
// MaxDelay, which reorders frames, and delivers it twice with the probability Duplicates.
type switchSpec struct {
	Ports      []string // the network devices to connect
	MaxDelay   time.Duration
	Duplicates float64
}

// A learningSwitch takes the place of the bridge, so that delays work on kernels without netem.
type learningSwitch struct {
	switchSpec
	ports []*os.File

	mu        sync.Mutex
	portByMAC map[[6]byte]*os.File // the port on which each hardware address was last seen
}

// virtioHeaderLen is the length of the header that the kernel puts before each frame. The header
// describes which checksums are missing and how to segment the frame.
const virtioHeaderLen = 10

// runSwitch forwards frames between the ports until standard input is closed.
func runSwitch(spec switchSpec) error {
	s := &learningSwitch{switchSpec: spec, portByMAC: map[[6]byte]*os.File{}}
	for _, name := range spec.Ports {
		port, err := openPort(name)
		if err != nil {
			return fmt.Errorf("opening port %s: %w", name, err)
		}
		s.ports = append(s.ports, port)
	}
	for _, port := range s.ports {
		go s.read(port)
	}
	fmt.Println("ready")
	_, err := io.Copy(io.Discard, os.Stdin)
	return err
}

// openPort opens a packet socket that receives the incoming frames of a network device.
func openPort(name string) (*os.File, error) {
	device, err := net.InterfaceByName(name)
	if err != nil {
		return nil, err
	}
	const all = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8 // in network byte order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	port := os.NewFile(uintptr(fd), name)
	for _, option := range []int{unix.PACKET_VNET_HDR, unix.PACKET_IGNORE_OUTGOING} {
		if err := unix.SetsockoptInt(fd, unix.SOL_PACKET, option, 1); err != nil {
			return nil, err
		}
	}
	return port, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: device.Index})
}

func (s *learningSwitch) read(from *os.File) {
	buffer := make([]byte, 1<<17)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return // the device is gone
		}
		if n < virtioHeaderLen+14 {
			continue
		}
		frame := append([]byte(nil), buffer[:n]...)
		s.deliver(from, frame)
		if rand.Float64() < s.Duplicates {
			s.deliver(from, frame)
		}
	}
}

func (s *learningSwitch) deliver(from *os.File, frame []byte) {
	to := s.route(from, frame)
	time.AfterFunc(rand.N(s.MaxDelay), func() {
		for _, port := range to {
			port.Write(frame) // a frame that cannot be sent is dropped
		}
	})
}

// route learns the frame's source address and returns the ports to forward it to. A frame for an
// unknown destination is flooded to all other ports.
func (s *learningSwitch) route(from *os.File, frame []byte) []*os.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.portByMAC[[6]byte(frame[virtioHeaderLen+6:])] = from
	if port := s.portByMAC[[6]byte(frame[virtioHeaderLen:])]; port != nil {
		return []*os.File{port}
	}
	var others []*os.File
	for _, port := range s.ports {
		if port != from {
			others = append(others, port)
		}
	}
	return others
}
