package memberlist

// This file fetches the application's user state for a stream, and accounts for its memory.

import (
	"cmp"
	"sync/atomic"
)

// userStateSource calls the delegate's LocalState, and remembers the length of the result.
type userStateSource struct {
	config     *Config
	dispatcher *dispatcher

	lastLen      atomic.Int64 // length of the most recent result of LocalState
	lastMeasured atomic.Pointer[userStateSize]
}

// userStateSize is the length that the user state had at some time.
type userStateSize struct {
	opening string // the first message of a reconciliation at that time, which identifies the state
	length  int
}

// load calls LocalState, and passes the length of the result to charge. The length of the previous
// result is charged in advance, as an estimate. A state that is too large to send is returned along
// with the error.
func (s *userStateSource) load(join bool, charge func(size int) error) ([]byte, error) {
	if s.config.effectiveDelegate() == nil {
		return nil, nil
	}
	expected := int(s.lastLen.Load())
	if err := charge(expected); err != nil {
		return nil, err
	}
	userState, err := s.dispatcher.callLocalState(join)
	if err != nil {
		return nil, err
	}
	s.lastLen.Store(int64(min(len(userState), maxUserState)))
	if len(userState) > maxUserState {
		return userState, newKindError(ErrTooLarge,
			"user state of %d bytes is over the limit of %d", len(userState), maxUserState)
	}
	return userState, charge(max(0, len(userState)-expected))
}

// measure returns the length of the user state, for an exchange that omits the state itself (W121).
// Peek and the gauge of the local state's size report it, so a state that could not be sent does
// not make the exchange fail. A node that reconciles encodes its state again only if it has
// changed.
func (s *userStateSource) measure(join bool, charge func(size int) error) int {
	opening, _ := s.dispatcher.callReconcile(nil) // empty unless the node reconciles
	last := cmp.Or(s.lastMeasured.Load(), new(userStateSize))
	if len(opening) > 0 && last.opening == string(opening) {
		return last.length
	}
	userState, err := s.load(join, charge)
	if err != nil && userState == nil {
		return last.length
	}
	s.lastMeasured.Store(&userStateSize{opening: string(opening), length: len(userState)})
	return len(userState)
}
