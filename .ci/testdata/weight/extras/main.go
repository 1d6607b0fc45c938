// Command extras uses the parts of the library that other applications must not pay for. It shows
// .ci/import-weight the names of their symbols, and is never run.
package main

import (
	"fmt"

	"github.com/hashicorp/memberlist"
)

func main() {
	config := memberlist.DefaultLocalConfig()
	config.Transport = new(memberlist.MockNetwork).NewTransport("a")
	list, _ := memberlist.Create(config)
	list.StatusHandler(memberlist.StatusOptions{}).ServeHTTP(nil, nil)
	fmt.Println(memberlist.TLSFiles("cert.pem", "key.pem", "ca.pem"))
}
