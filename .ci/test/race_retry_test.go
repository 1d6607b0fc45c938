package test

// This file tests which failures of go test count as a crash of the race detector itself.

import (
	"fmt"
	"strings"
	"testing"
)

// These are pieces of the output of go test. The crashes follow those of Go 1.26.8 on linux/amd64.
const (
	signalLines = "SIGSEGV: segmentation violation\nPC=0x41bce9 m=0 sigcode=1 addr=0x0\n"
	g0InBubble  = "\ngoroutine 0 gp=0x7d44a0 m=0 mp=0x7d54a0 [idle, synctest bubble 1]:\n"
	g0          = "\ngoroutine 0 gp=0x7d44a0 m=0 mp=0x7d54a0 [idle]:\n"
	goFrame     = "runtime.systemstack_switch()\n\truntime/asm_amd64.s:516 +0x8\n"
	inBubble    = "\ngoroutine 15 gp=0xc00007f2c0 m=0 mp=0x7d54a0 [running, synctest bubble 1]:\n" + goFrame
	noBubble    = "\ngoroutine 15 gp=0xc00007f2c0 m=0 mp=0x7d54a0 [running]:\n" + goFrame

	fault     = signalLines + g0InBubble + inBubble + "\nrax    0x0\n"
	assertion = `ThreadSanitizer: CHECK failed: tsan_rtl.cpp:346 "((exiting)) != (0)" (0x0, 0x0) (tid=7)` + "\n"

	failedTest = "--- FAIL: TestJoin (0.01s)\n    join_test.go:9: no members\n"
	dataRace   = "==================\nWARNING: DATA RACE\nWrite at 0x00c000012345 by goroutine 8:\n"

	aFails  = "FAIL\texample.com/a\t1.5s\n"
	bFails  = "FAIL\texample.com/b\t2.5s\n"
	bPasses = "ok  \texample.com/b\t2.5s\n"
)

// failingTimes returns shell code that fails with output in its first n calls, and then passes.
func failingTimes(n int, output string) string {
	return fmt.Sprintf("echo called; echo >>$OUT/calls; [ $(wc -l <$OUT/calls) -le %d ] || exit 0\n%sexit 1\n",
		n, printing(output))
}

func TestRaceRetryRepeatsAfterCrashOfDetector(t *testing.T) {
	for name, output := range map[string]string{
		"fault in a timer":     fault + aFails + bPasses + "FAIL\n",
		"fault before a timer": signalLines + g0 + inBubble + aFails,
		"assertion":            "-test.shuffle 1\n" + assertion + aFails,
		"two packages":         fault + aFails + assertion + bFails,
	} {
		t.Run(name, func(t *testing.T) {
			printed, passed := runScript(t, failingTimes(2, output), "race-retry", "go", "test")
			if !passed {
				t.Errorf("the script failed:\n%s", printed)
			}
			requireInOrder(t, printed, "RACE DETECTOR CRASH in example.com/a", "attempt 1 of 3", "\n  go test\n",
				"RACE DETECTOR CRASH in example.com/a", "attempt 2 of 3", "called")
		})
	}
}

func TestRaceRetryFailsIfCrashRecurs(t *testing.T) {
	printed, passed := runScript(t, failingTimes(3, fault+aFails), "race-retry", "go", "test")
	if passed || strings.Count(printed, "called") != 3 {
		t.Errorf("the script should fail after three attempts:\n%s", printed)
	}
}

func TestRaceRetryDoesNotRepeatOtherFailures(t *testing.T) {
	for name, output := range map[string]string{
		"no output":                  "",
		"failed test":                failedTest + aFails,
		"crash after a failed test":  failedTest + fault + aFails,
		"crash after a data race":    dataRace + assertion + aFails,
		"crash during a panic":       "panic: test timed out after 20m0s\n" + fault + aFails,
		"crash during a fatal error": "fatal error: concurrent map writes\n" + fault + aFails,
		"crash and another signal":   fault + "SIGBUS: bus error\n" + aFails,
		"crash and another fault":    signalLines + g0InBubble + goFrame + fault + aFails,
		"crash in a child process":   "    child_test.go:9: output:\n        " + assertion + aFails,
		"another package is killed":  fault + aFails + "signal: killed\n" + bFails,
		"another package is broken":  "FAIL\texample.com/b [build failed]\n" + fault + aFails,
		"fault in the runtime":       signalLines + g0InBubble + goFrame + inBubble + aFails,
		"fault outside a bubble":     signalLines + g0 + noBubble + aFails,
		"fault in a goroutine":       signalLines + inBubble + aFails,
		"fault in a cgo call":        signalLines + "signal arrived during cgo execution\n" + inBubble + aFails,
		"nil pointer":                "panic: runtime error\n[signal SIGSEGV: segmentation violation]\n" + inBubble + aFails,
		"detector out of memory":     "==7==ERROR: ThreadSanitizer failed to allocate 0x1000 bytes\n" + aFails,
	} {
		t.Run(name, func(t *testing.T) {
			printed, passed := runScript(t, failingTimes(1, output), "race-retry", "go", "test")
			if passed || strings.Contains(printed, "RACE DETECTOR CRASH") {
				t.Errorf("the failure was taken for a crash of the race detector:\n%s", printed)
			}
		})
	}
}
