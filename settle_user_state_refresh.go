package memberlist

// This file refreshes the user state of a node whose partition has healed without that state. The
// link may be too slow for the periodic push/pull, which does not get overtime, and the seeds are
// no longer joined once they are members. The node already has a state, so a refresh does not
// affect settling.

import "sync/atomic"

// userStateRefresher fetches the user state of the other side of a healed partition.
type userStateRefresher struct {
	nodeDeps
	fetcher   *userStateFetcher
	isRunning atomic.Bool // a refresh is fetching the state
}

// start starts a refresh, unless one is running or the node does not have a Delegate.
func (r *userStateRefresher) start(sources fetchSources) {
	if r.config.effectiveDelegate() == nil {
		return
	}
	if wasRunning := r.isRunning.Swap(true); !wasRunning {
		r.tasks.start(func() { r.run(sources) })
	}
}

// run fetches the state, and shares it with the local node's side of the partition. The next
// refresh can start as soon as the state has arrived.
func (r *userStateRefresher) run(sources fetchSources) {
	ownSide, ok := r.fetcher.fetch(sources, nil)
	if !ok {
		return
	}
	r.isRunning.Store(false)
	r.fetcher.shareWith(ownSide)
}
