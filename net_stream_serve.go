package memberlist

// This file accepts inbound streams, and passes each one to the handler of its message type.

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// maxConcurrentRejections limits the excess streams that are being sent an error response at
	// any one time. Further excess streams are aborted.
	maxConcurrentRejections = 32

	// streamRejectionTimeout limits how long the rejection of an excess stream may take.
	streamRejectionTimeout = time.Second
)

// streamServer serves a node's inbound streams.
type streamServer struct {
	nodeDeps
	streams *streamManager

	// These functions serve the requests that belong to a service.
	serveUserMessage func(ps *peerStream) error
	serveHandover    func(ps *peerStream, seq uint32, field []byte) error

	numRejecting atomic.Int32 // excess streams that are being sent an error response
}

// accept serves an inbound stream on a new goroutine, or rejects it if no slot is free.
func (s *streamServer) accept(conn net.Conn) {
	ps := s.streams.newPeerStream(s.lifecycle.ctx, conn, remoteSubnet(conn), s.config.TCPTimeout)
	serve := s.serve
	if release, ok := s.streams.inboundSlots.reserveSlot(ps.codec.source); ok {
		ps.releaseSlot = release
	} else {
		s.meter.drop(dropKindStream, 1)
		s.log.write(tooManyStreams, remoteAddrString(conn))
		serve = s.rejectStream
	}
	if !s.tasks.start(func() { serve(ps) }) {
		ps.close()
	}
}

// serve handles an inbound stream: it reads one message and, for some types, sends a response
// (W45). A message whose type cannot open a stream does not get a response (W47).
func (s *streamServer) serve(ps *peerStream) {
	defer ps.close()
	// Until the node is running, it may not call its delegates and has no state to respond with.
	if !s.dispatcher.waitUntilRunning() {
		return
	}
	s.meter.add(streamsAccepted, 1)
	s.log.write(streamOpened, remoteAddrString(ps.conn))
	kind, err := ps.readRequestType()
	if err != nil {
		s.rejectUnreadable(ps, err)
		return
	}
	ps.reportFrameSize()
	switch kind {
	case pingMsg:
		err = s.servePing(ps)
	case userMsg:
		err = s.serveUserMessage(ps)
	case pushPullMsg, deltaMsg:
		err = newExchangeStream(ps, kind).serve()
	case reconcileMsg:
		err = s.streams.reconciler.serve(ps)
	default:
		err = fmt.Errorf("received invalid msgType (%d)", kind)
	}
	if err != nil && !s.lifecycle.isShutdown() {
		s.log.write(streamFailed, kind.String(), err, remoteAddrString(ps.conn))
	}
}

// rejectUnreadable handles an inbound stream that failed before its message type was known. It logs
// the cause, and sends an error response if the encryption or compression layer failed (W48) or if
// the stream could not get memory.
func (s *streamServer) rejectUnreadable(ps *peerStream, err error) {
	if errors.Is(err, io.EOF) || s.lifecycle.isShutdown() {
		return
	}
	s.log.write(receiveFailed, err, remoteAddrString(ps.conn))
	s.streams.rejections.record(hostOf(remoteAddrString(ps.conn)), max(ps.codec.frameLen, len(ps.codec.unread())), err)
	switch {
	case errors.As(err, new(streamDecodeError)), errors.Is(err, errStreamMemory):
		ps.sendErrorAndDrain(err.Error(), maxFrameLen, s.streams.firstByteTimeout())
	case errors.Is(err, ErrLabelMismatch):
		// Drain the stream, so that the peer sees end of file rather than a reset.
		ps.sendErrorAndDrain("", maxFrameLen, s.streams.firstByteTimeout())
	case isTimeout(err): // a user message may be in transit, and its sender must see the failure
		ps.abort(err)
	}
}

// errTooManyStreams rejects an excess stream. Senders match its text (W89).
var errTooManyStreams = errors.New("too many open streams")

// rejectStream rejects an excess stream with an error response (W89), or aborts the stream if too
// many rejections are already in progress.
func (s *streamServer) rejectStream(ps *peerStream) {
	defer ps.close()
	numRejecting := s.numRejecting.Add(1)
	defer s.numRejecting.Add(-1)
	if numRejecting <= maxConcurrentRejections {
		ps.sendErrorAndDrain(errTooManyStreams.Error(), secondChunk, streamRejectionTimeout)
	} else {
		ps.abort(errTooManyStreams)
	}
}

// servePing acks a TCP fallback ping (W59), or a ping that checks whether this node acks user
// messages (W98). A ping can also begin a reconciliation (W120).
func (s *streamServer) servePing(ps *peerStream) error {
	var p streamPingMsg
	if err := decodeValue(&ps.codec, &p); err != nil {
		return err
	}
	if !p.Node.isEmpty() && !p.Node.equals(s.config.Name) {
		s.log.write(misdirectedPing, p.Node.clone(), remoteAddrString(ps.conn))
		return nil
	}
	if len(p.Handover) > 0 {
		return s.serveHandover(ps, p.SeqNo, p.Handover)
	}
	if len(p.Reconcile) > 0 {
		return s.streams.reconciler.respond(ps, slices.Clone(p.Reconcile))
	}
	reply := ack{SeqNo: p.SeqNo}
	if p.WantAck {
		reply.Payload = []byte{1}
	}
	return ps.write(reply.appendTo(nil))
}
