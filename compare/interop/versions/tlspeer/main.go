// Command tlspeer runs a TLS node that is controlled through standard input. It is built with the
// working tree and with the latest release.
//
// Each command is one line, and its response is one line of JSON:
//
//	join ADDR   contacts another node
//	dial ADDR   opens a stream, and closes it
//	peek ADDR   calls Peek with the node's TLS configuration
//	reach       pings each member, and sends it a message on a stream
//	view        lists the members
//	leave       leaves; the process continues until its input ends
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/memberlist/memberlist"
)

// response is the result of a command.
type response struct {
	Error   string            `json:",omitempty"`
	Address string            `json:",omitempty"`
	Members map[string]string `json:",omitempty"` // metadata by name
}

type peer struct {
	list      *memberlist.Memberlist
	transport *memberlist.TLSTransport
	secure    *tls.Config
}

func main() {
	name := flag.String("name", "", "name of the node")
	dir := flag.String("dir", "", "directory with node.pem, node.key and ca.pem")
	protocols := flag.String("protocols", "", "NextProtos, separated by spaces")
	port := flag.Int("port", 0, "port to bind")
	flag.Parse()
	p, err := start(*name, *dir, strings.Fields(*protocols), *port)
	if err != nil {
		log.Fatal(err)
	}
	out := json.NewEncoder(os.Stdout)
	_ = out.Encode(response{Address: p.list.LocalNode().Address()})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		command, argument, _ := strings.Cut(lines.Text(), " ")
		result := response{Members: make(map[string]string)}
		if err := p.do(command, argument); err != nil {
			result.Error = err.Error()
		}
		for _, node := range p.list.Members() {
			result.Members[node.Name] = string(node.Meta)
		}
		_ = out.Encode(result)
	}
	_ = p.list.Shutdown()
}

// start creates a node with the LAN preset.
func start(name, dir string, protocols []string, port int) (*peer, error) {
	files, err := memberlist.TLSFiles(filepath.Join(dir, "node.pem"), filepath.Join(dir, "node.key"), filepath.Join(dir, "ca.pem"))
	if err != nil {
		return nil, err
	}
	p := new(peer)
	if p.secure, err = files(); err != nil {
		return nil, err
	}
	p.secure.NextProtos = protocols
	p.transport, err = memberlist.NewTLSTransport(&memberlist.TLSTransportConfig{
		BindAddr: "127.0.0.1", BindPort: port, TLS: p.secure, VerifyPeer: memberlist.VerifyNodeName,
	})
	if err != nil {
		return nil, err
	}
	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = "127.0.0.1"
	config.Transport = p.transport
	p.list, err = memberlist.Create(config)
	return p, err
}

func (p *peer) do(command, argument string) (err error) {
	const timeout = 10 * time.Second
	switch command {
	case "join":
		_, err = p.list.Join([]string{argument})
	case "dial":
		var conn net.Conn
		if conn, err = p.transport.DialTimeout(argument, timeout); err == nil {
			_ = conn.Close()
		}
	case "peek":
		_, err = memberlist.Peek(context.Background(), argument, memberlist.PeekOptions{TLS: p.secure})
	case "reach":
		for _, node := range p.list.Members() {
			_, pingErr := p.list.Ping(node.Name, &net.TCPAddr{IP: node.Addr, Port: int(node.Port)})
			err = errors.Join(err, pingErr, p.list.SendReliable(node, []byte("hello")))
		}
	case "view":
	case "leave":
		err = p.list.Leave(timeout)
	default:
		err = fmt.Errorf("unknown command %q", command)
	}
	return err
}
