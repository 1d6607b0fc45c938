# Measurements and searches that run both libraries. The root Makefile forwards these targets.

GO       ?= go
BENCH    ?= .
REF      ?= HEAD
ROUNDS   ?= 5
N        ?= 1000
FIRST    ?= 1
FRONTIER ?= 32
SEEDS    ?= 5
PROGRAMS ?= .
CORPUS   ?= sim/search/corpus.txt

.PHONY: help compare compare-frontier compare-scale compare-data compare-profiles hostile
.PHONY: search search-ci search-record
.PHONY: bench-quick bench-compare bench-against bench-idle profile size
.PHONY: kernel-quick kernel real-hosts why serf-suite program-suites

help: ## list the targets; those marked * write to results/
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' Makefile

# Simulations in virtual time

compare: ## * failure detection under simulated faults, with SEEDS=5 seeds
	$(GO) run ./sim/cmd/compare -seeds $(SEEDS) -out results

compare-frontier: ## * detection time versus false positives with FRONTIER=32 nodes; FLAGS takes -run, -only, -seeds
	$(GO) run ./sim/cmd/compare -frontier $(FRONTIER) -out results $(FLAGS)

compare-scale: ## * large clusters; takes 30 minutes and 16 GB of memory
	$(GO) run ./sim/cmd/compare -scale -out results
	$(GO) run ./sim/cmd/compare -scale -seeds 5 -run overload-killed -out results
	$(GO) run ./sim/cmd/compare -scale -seeds 20 -run overload-killed -only here -out results

# The second command adds runs to the experiments whose detection times vary the most.
compare-profiles: ## * failure detection under the host profiles; FLAGS='-only here' keeps the results of v0.7.0
	$(GO) run ./sim/cmd/compare -profiles -seeds 15 -out results $(FLAGS)
	$(GO) run ./sim/cmd/compare -profiles -seeds 101 -run 'kit/.*/loss|dskit/.*/no-streams' -out results $(FLAGS)

compare-data: ## * how fast a replicated map spreads changes; needs 3 GB of memory
	$(GO) run ./sim/data -out results

hostile: ## * hostile input
	$(GO) run ./sim/cmd/hostile -out results

search: ## look for violations of the guarantees in N=1000 random plans from seed FIRST=1; FLAGS='-out results' records it
	$(GO) run ./sim/cmd/search -n $(N) -first $(FIRST) $(FLAGS)

# A run also depends on chance, so only a violation that recurs is a failure. The comparisons with other
# versions and new seeds are left to the nightly run.
search-ci: ## examine the corpus and a fixed series of plans, and stop at the first failure; takes 150 s of CPU time
	$(GO) run ./sim/cmd/search -corpus $(CORPUS) -n 400 -against none -recur -failfast -shrink 0 $(FLAGS)

search-record: ## update the ranges of the corpus after an intended change of behavior; takes 4 minutes of CPU time
	$(GO) run ./sim/cmd/search -corpus $(CORPUS) -n 0 -record -recur $(FLAGS)

# Benchmarks, which need an otherwise idle machine

bench-quick: ## * short benchmarks
	$(GO) run ./bench/cmd/report -quick -out results

bench-compare: ## * full benchmarks
	$(GO) run ./bench/cmd/report -full -out results

bench-against: ## compare the working tree with commit REF=HEAD, for BENCH=regexp in ROUNDS=5 rounds
	$(GO) run ./bench/cmd/report -ref '$(REF)' -run '$(BENCH)' -rounds $(ROUNDS)

bench-idle: ## * idle clusters and bare sockets; takes 15 minutes
	$(GO) run ./bench/cmd/report -idle 15s -rounds 4 -out results

profile: ## CPU and allocation profiles for BENCH=regexp, in bin/profiles of the repository
	$(GO) run ./bench/cmd/report -run '$(BENCH)' -profile ../bin/profiles

size: ## * thousands of nodes on loopback sockets in one process; takes 20 minutes
	$(GO) run ./bench/cmd/size -limit 3m -out results 1000 2000/40ms v0.7.0:300/60ms

# Real processes

kernel-quick: ## * processes under real faults; takes 10 minutes and needs root
	$(GO) run ./kernel/cmd/kernel -quick -out results

kernel: ## * kernel-quick with more faults; takes an hour
	$(GO) run ./kernel/cmd/kernel -out results

real-hosts: ## * lost hosts and rolling restarts with real ckit and dskit; takes 15 minutes and needs root
	cd hosts && $(GO) test -count=1 -v -timeout 30m . -out ../results

why: ## check that the why command identifies the causes of real faults; takes 20 minutes and needs root
	$(GO) test -count=1 -v -timeout 60m -run TestWhyExplainsEveryDeath ./kernel -why

serf-suite: ## run Serf's tests with this library and compare with the recorded results
	$(GO) run ./interop/cmd/suite -only '^Serf$$' -runs 1 -recorded

program-suites: ## run the tests of PROGRAMS=regexp with both libraries; writes a table in applications.md
	$(GO) run ./interop/cmd/suite -only '$(PROGRAMS)' -write
