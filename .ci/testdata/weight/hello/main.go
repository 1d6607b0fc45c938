// Command hello joins a cluster and lists its members. .ci/import-weight builds it with both
// libraries.
package main

import (
	"fmt"
	"log"
	"os"
	"time"

	"github.com/hashicorp/memberlist"
)

func main() {
	list, err := memberlist.Create(memberlist.DefaultLocalConfig())
	if err != nil {
		log.Fatal(err)
	}
	defer list.Shutdown()
	if _, err := list.Join(os.Args[1:]); err != nil {
		log.Print(err)
	}
	for _, n := range list.Members() {
		fmt.Println(n.Name, n.Address())
	}
	list.Leave(time.Second)
}
