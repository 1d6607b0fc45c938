package memberlist

// protocolParts are the mechanisms that tests can disable.
type protocolParts struct {
	viewDigests bool // nodes compare digests of their views
	feedback    bool // a broadcast that came back from other nodes is retransmitted less often
}
