package main

// This file recognizes Serf agents. Serf keeps a member list of its own on top of memberlist's, so
// it still lists a member as failed after memberlist has dropped or forgotten that member.

import "github.com/memberlist/memberlist"

// serfProgram is the program that manages a Serf agent, or "" if a node is not a Serf agent.
type serfProgram string

// serfProgramOf returns the program of the node that has the given metadata.
func serfProgramOf(meta []byte) serfProgram {
	tags, isSerf := parseSerfTags(meta)
	isConsulRole := tags["role"] == "consul" || tags["role"] == "node"
	switch {
	case !isSerf:
		return ""
	case isConsulRole && tags["dc"] != "" && tags["vsn"] != "":
		return "consul"
	}
	return "serf"
}

// serfProgramIn returns the program of the first Serf agent in a member list.
func serfProgramIn(nodes []memberlist.NodeState) serfProgram {
	for i := range nodes {
		if program := serfProgramOf(nodes[i].Meta); program != "" {
			return program
		}
	}
	return ""
}

// forceLeave returns the command that removes a failed member from Serf's list. argument is the
// result of asArgument, or a placeholder after a space.
func (p serfProgram) forceLeave(argument string) string { return string(p) + " force-leave" + argument }
