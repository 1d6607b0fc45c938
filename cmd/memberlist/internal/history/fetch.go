package history

// This file fetches journals in rounds of concurrent queries.

import (
	"context"
	"sync"
	"time"

	"github.com/memberlist/memberlist"
	"github.com/memberlist/memberlist/cmd/memberlist/internal/client"
)

const (
	maxConcurrentQueries = 32              // reading a journal takes a few hundred kilobytes
	queryRoundTimeout    = 4 * time.Second // limits a round of queries, unless -timeout is longer
	minQueryTimeout      = time.Second     // a shorter wait would prove nothing about a member
)

// Member is a node whose journal is wanted.
type Member struct {
	Name string
	Addr string

	isDead bool // it gets a short timeout, and does not delay the other queries
}

// Response is the result of a query for a member's journal.
type Response struct {
	Member
	Journal *memberlist.Journal // valid only if Err is nil
	Err     error

	isHung bool // the query timed out, although the member's host reliably accepts connections
}

// Journals holds the results of one round of queries.
type Journals struct {
	Time          time.Time // when the round began
	Responses     []Response
	PacketsUseTCP bool // see client.Options.PacketsUseTCP
}

// Fetch queries members concurrently. The result omits the members for which too little time was
// left.
func Fetch(ctx context.Context, c *client.Client, members []Member) Journals {
	journals := Journals{Time: time.Now(), PacketsUseTCP: c.Options().PacketsUseTCP()}
	responses := make([]*Response, len(members))
	fetchRound(ctx, c, members, func(i int, r Response) { responses[i] = &r })
	for _, r := range responses {
		if r != nil {
			journals.Responses = append(journals.Responses, *r)
		}
	}
	return journals
}

// fetchRound queries members concurrently, and passes each response to handle, with the member's
// index. It skips the members for which the round has too little time left, so that they are not
// mistaken for unreachable ones.
func fetchRound(ctx context.Context, c *client.Client, members []Member, handle func(int, Response)) {
	deadline := time.Now().Add(max(queryRoundTimeout, c.Options().Timeout))
	minTimeout := minQueryTimeout + c.RefusalDelay()
	slots := make(chan struct{}, maxConcurrentQueries)
	var queries sync.WaitGroup
	for i, m := range members {
		queries.Go(func() {
			timeout := c.Options().Timeout
			if m.isDead {
				timeout = min(timeout, minTimeout)
			} else {
				slots <- struct{}{}
				defer func() { <-slots }()
			}
			if left := time.Until(deadline); left >= minTimeout {
				handle(i, fetchJournal(ctx, c, m, min(timeout, left)))
			}
		})
	}
	queries.Wait()
}

// fetchJournal queries one member.
func fetchJournal(ctx context.Context, c *client.Client, m Member, timeout time.Duration) Response {
	r := Response{Member: m}
	r.Journal, r.Err = c.Journal(ctx, m.Name, m.Addr, timeout)
	if client.IsUnserved(r.Err) {
		r.isHung = c.AcceptsConnections(ctx, m.Addr)
	}
	return r
}
