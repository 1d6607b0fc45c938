package search

// This file is the catalog of steps.

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/memberlist/memberlist/compare/internal/simnet"
)

// StepKind is the name of a kind of step.
type StepKind string

// The kinds of steps that the aims, the checks or the costs refer to.
const (
	stepOutage        StepKind = "outage"
	stepPartition     StepKind = "partition"
	stepDeaf          StepKind = "deaf"
	stepMute          StepKind = "mute"
	stepStall         StepKind = "stall"
	stepStop          StepKind = "stop"
	stepBlockPackets  StepKind = "block-packets"
	stepBlockStreams  StepKind = "block-streams"
	stepBlockLarge    StepKind = "block-large"
	stepTwin          StepKind = "twin"
	stepRestart       StepKind = "restart"
	stepRolling       StepKind = "rolling"
	stepLeaveAndJoin  StepKind = "leave-and-join"
	stepLeaveAndClose StepKind = "leave-and-close"
	stepJoin          StepKind = "join"
	stepForgetLost    StepKind = "forget-lost"
	stepVisits        StepKind = "visits"
	stepBurst         StepKind = "burst"
	stepImport        StepKind = "import"
	stepUpdate        StepKind = "update"
	stepSlow          StepKind = "slow"
	stepRejectAlives  StepKind = "reject-alives"
	stepRejectMerges  StepKind = "reject-merges"
	stepReplay        StepKind = "replay"
	stepMutate        StepKind = "mutate"

	stepPartitionUntilDeath StepKind = "partition-until-death"

	stepForgeAccusations StepKind = "forge-accusations"
	stepForgeIdentities  StepKind = "forge-identities"
	stepForgeNodes       StepKind = "forge-nodes"
	stepForgeStates      StepKind = "forge-states"
)

// stepKind describes how steps of one kind are drawn and run.
type stepKind struct {
	name     StepKind
	weight   int
	requires func(*Setup) bool // nil if the step works with every setup
	draw     func(stepDrawer) Step
	run      func(*simulation, Step)
}

// stepKinds returns the catalog. Each run function describes its step.
func stepKinds() []stepKind {
	type sim = *simulation
	hasDelegate := (*Setup).hasDelegate
	isVetting := func(su *Setup) bool { return su.Vetting }
	hasKey := func(su *Setup) bool { return su.KeySize > 0 }
	isGuarded := func(su *Setup) bool { return su.KeySize > 0 || su.config.Label != "" || su.Allowlist }
	hasSlowLinks := func(su *Setup) bool { return su.hasState() && su.Bandwidth > 0 }
	canForge := func(su *Setup) bool { return !su.isGrafanaHost() }
	return []stepKind{
		{stepOutage, 12, nil, drawOutage, sim.outage},
		{stepPartition, 4, nil, drawGroupFault, sim.partition},
		{stepPartitionUntilDeath, 1, nil, drawGroupFault, sim.partitionUntilDeath},
		{"loss", 2, nil, drawLoss, sim.networkLoss},
		{"lossy", 1, nil, drawLoss, sim.nodeLoss},
		{stepDeaf, 1, nil, drawFault, sim.deafen},
		{stepMute, 1, nil, drawFault, sim.mute},
		{"cut", 1, nil, drawGroupFault, sim.cutBothWays},
		{"cut-one-way", 1, nil, drawGroupFault, sim.cutOneWay},
		{stepBlockPackets, 1, (*Setup).usesDatagrams, drawFault, sim.blockPackets},
		{stepBlockStreams, 1, (*Setup).usesDatagrams, drawFault, sim.blockStreams},
		{stepBlockLarge, 1, (*Setup).usesDatagrams, drawFault, sim.blockLargePackets},
		{stepStall, 6, nil, drawGroupFault, sim.stall},

		{stepStop, 6, nil, drawStop, sim.stopForGood},
		{stepRestart, 10, nil, drawRestart, sim.restartGroup},
		{stepRolling, 5, nil, drawRollingRestart, sim.restartRolling},
		{stepLeaveAndJoin, 7, nil, drawLeaveAndJoin, sim.leaveAndJoin},
		{stepLeaveAndClose, 3, hasDelegate, drawLeaveAndClose, sim.leaveAndClose},
		{stepVisits, 2, nil, drawVisits, sim.receiveVisitors},
		{stepTwin, 1, nil, drawFault, sim.startTwin},
		{"stranger", 3, isGuarded, drawFault, sim.startStrangers},
		{"forget", 1, nil, drawFault, sim.crashAndForget},
		{stepForgetLost, 1, nil, drawInstant, sim.forgetLost},
		{stepJoin, 2, nil, drawInstant, sim.joinPrevious},
		{"wait", 1, nil, drawFault, sim.wait},

		{stepBurst, 4, hasDelegate, drawBurst, sim.writeBurst},
		{stepImport, 4, (*Setup).hasState, drawImport, sim.importData},
		{stepImport, 25, hasSlowLinks, drawImport, sim.importData}, // only bulk data fills a link
		{"flood", 1, hasDelegate, drawFlood, sim.flood},
		{stepUpdate, 2, hasDelegate, drawFault, sim.updateRepeatedly},
		{"sync", 1, nil, drawFault, sim.syncWithNext},
		{"rotate", 3, hasKey, drawFault, sim.rotateKey},
		{stepSlow, 2, nil, drawSlowness, sim.slowDown},
		{stepRejectAlives, 2, isVetting, drawLoss, sim.rejectAlives},
		{stepRejectMerges, 2, isVetting, drawFault, sim.rejectMerges},

		{stepForgeAccusations, 2, canForge, drawForgeries, sim.forgeAccusations},
		{stepForgeIdentities, 1, canForge, drawForgeries, sim.forgeIdentities},
		{stepForgeNodes, 1, canForge, drawForgeries, sim.forgeNodes},
		{stepForgeStates, 1, canForge, drawForgeries, sim.forgeStates},
		{stepReplay, 1, (*Setup).usesDatagrams, drawForgeries, sim.replayPackets},
		{stepMutate, 1, (*Setup).usesDatagrams, drawForgeries, sim.mutatePackets},
	}
}

func stepKindNamed(name StepKind) (stepKind, bool) {
	kinds := stepKinds()
	i := slices.IndexFunc(kinds, func(kind stepKind) bool { return kind.name == name })
	if i < 0 {
		return stepKind{}, false
	}
	return kinds[i], true
}

func drawInstant(stepDrawer) Step      { return Step{} }
func drawOutage(d stepDrawer) Step     { return Step{For: d.outage(), Count: d.group()} }
func drawFault(d stepDrawer) Step      { return Step{For: d.duration()} }
func drawGroupFault(d stepDrawer) Step { return Step{For: d.duration(), Count: d.group()} }
func drawLoss(d stepDrawer) Step       { return Step{For: d.duration(), Share: d.share(0.6)} }
func drawStop(d stepDrawer) Step       { return Step{Count: d.group(), Exit: d.exit()} }
func drawFlood(d stepDrawer) Step      { return Step{Count: 1 + d.IntN(4), Items: pick(d.Rand, 10, 100)} }
func drawForgeries(d stepDrawer) Step  { return Step{For: d.outage(), Items: 1 + d.IntN(30)} }

func drawSlowness(d stepDrawer) Step {
	return Step{For: d.duration(), Delay: between(d.Rand, 0, 3*time.Second)}
}

func drawRestart(d stepDrawer) Step {
	return Step{
		For:    pick(d.Rand, 0, time.Second, d.duration()),
		Count:  d.group(),
		Exit:   d.exit(),
		Return: pick(d.Rand, returnSame, returnSame, returnMoved, returnMoved, returnSwapped, returnPassive, returnRestored),
	}
}

func drawRollingRestart(d stepDrawer) Step {
	return Step{
		For:    pick(d.Rand, 0, 100*time.Millisecond, 3*time.Second),
		Count:  1 + d.IntN(3),
		Exit:   pick(d.Rand, exitLeave, exitLeave, exitLeave, exitCrash),
		Return: pick(d.Rand, returnSame, returnMoved),
	}
}

func drawLeaveAndJoin(d stepDrawer) Step {
	return Step{
		For:   d.duration(),
		Items: pick(d.Rand, 0, 3, 20),
		Size:  pick(d.Rand, 40, 300),
		Delay: pick(d.Rand, time.Millisecond, 50*time.Millisecond, time.Second),
	}
}

func drawLeaveAndClose(d stepDrawer) Step {
	st := Step{For: between(d.Rand, time.Second, 4*time.Second), Items: pick(d.Rand, 1, 20), Size: 40}
	st.Delay = pick(d.Rand, 50*time.Millisecond, time.Second)
	if d.setup.hasState() {
		st.Size = pick(d.Rand, 40, 4000, 4000)
	}
	return st
}

func drawVisits(d stepDrawer) Step {
	return Step{For: pick(d.Rand, 0, 50*time.Millisecond, 2*time.Second), Items: 1 + d.IntN(20)}
}

func drawBurst(d stepDrawer) Step {
	return Step{Items: pick(d.Rand, 3, 30, 300), Size: pick(d.Rand, 40, 300, 1000)}
}

// drawImport limits the data of all nodes together, which determines the cost of the simulation.
func drawImport(d stepDrawer) Step {
	const maxClusterBytes = 12 << 20
	size := pick(d.Rand, 1500, 4000, 60_000)
	total := min(pick(d.Rand, 100_000, 500_000, 1_200_000, 2_400_000), maxClusterBytes/d.setup.Nodes)
	return Step{Items: total / size, Size: size}
}

// runStep waits until a step is due, and runs it.
func (s *simulation) runStep(st Step) {
	time.Sleep(st.At)
	defer s.history.beginStep(st.Kind)()
	s.Logf("BEGIN %s", st)
	kind, _ := stepKindNamed(st.Kind)
	kind.run(s, st)
	s.Logf("END %s", st)
}

// randomFor returns a random source for a step, which does not depend on the plan's other steps.
func (s *simulation) randomFor(st Step) *rand.Rand { return simnet.Random(s.seed, st.Kind, st.At) }

// firstNumber returns the first node that a step affects.
func (s *simulation) firstNumber(st Step) int { return st.Node % s.setup.Nodes }

// numbers returns the nodes that a step affects.
func (s *simulation) numbers(st Step) []int {
	numbers := make([]int, min(max(st.Count, 1), s.setup.Nodes))
	for i := range numbers {
		numbers[i] = (st.Node + i) % s.setup.Nodes
	}
	return numbers
}

// target returns the first process that a step affects, or nil if it is not running.
func (s *simulation) target(st Step) *process {
	if p := s.Process(s.firstNumber(st)); p.IsRunning() {
		return p
	}
	return nil
}
