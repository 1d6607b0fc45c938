package memberlist

// This file holds the helpers that tests of any topic use: TestMain with its goroutine leak check,
// virtual time, and assertions. The helpers_*_test.go files hold the fixtures.

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/sean-/seed"
	"github.com/stretchr/testify/require"
)

// TestMain and the goroutine leak check.

// ownNetworkEnv is an environment variable. In a child process that has its own network namespace,
// it holds the name of the test to run there.
const ownNetworkEnv = "MEMBERLIST_TEST_NETWORK"

// TestMain fails the run if any goroutine of this package is still running at the end, because
// every goroutine must have an owner that waits for it.
func TestMain(m *testing.M) {
	seed.MustInit() // keeps this module in go.mod, since hashicorp/memberlist's go.mod has it too
	flag.Parse()
	// The first DNS lookup creates a channel, which must not belong to a bubble. Skip the lookup in
	// a network namespace: tests there have their own hosts file, and the resolver would cache the
	// current one.
	if os.Getenv(ownNetworkEnv) == "" {
		_, _ = net.LookupHost("localhost")
	}
	if flag.Lookup("test.bench").Value.String() == "" {
		debug.SetGCPercent(400) // the tests produce a lot of garbage but retain little
		// Some tests wait in real time, so run more of them than there are CPUs. The same flag sets the
		// number of fuzz workers, which must not starve, because an input may take only ten seconds.
		cores := strconv.Itoa(runtime.GOMAXPROCS(0))
		if flag.Lookup("test.parallel").Value.String() == cores && !isFuzzing() {
			_ = flag.Set("test.parallel", strconv.Itoa(4*runtime.GOMAXPROCS(0)))
		}
	}
	code := m.Run()
	if leaked := leakedGoroutines(waitLimit); len(leaked) > 0 && code == 0 {
		fmt.Fprintf(os.Stderr, "%d goroutines were left behind:\n\n%s\n", len(leaked), strings.Join(leaked, "\n\n"))
		code = 1
	}
	os.Exit(code)
}

// leakedGoroutines returns the stacks of all goroutines, other than the caller, that are running or
// were started by code of this package. Some may be just about to exit, so it polls until none are
// left or timeout has elapsed.
func leakedGoroutines(timeout time.Duration) []string {
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(timeout); ; <-ticker.C {
		leaked := packageGoroutines(allStacks())
		if len(leaked) == 0 || time.Now().After(deadline) {
			return leaked
		}
	}
}

// allStacks returns the stacks of all goroutines, starting with the caller's.
func allStacks() string {
	for size := 1 << 20; ; size *= 4 {
		buf := make([]byte, size)
		if n := runtime.Stack(buf, true); n < size {
			return string(buf[:n])
		}
	}
}

// packageGoroutines returns the stacks that mention a function of this package. It skips the first
// stack, which is the caller's.
func packageGoroutines(stacks string) []string {
	const pkg = "github.com/memberlist/memberlist."
	_, others, _ := strings.Cut(stacks, "\n\n")
	var found []string
	for stack := range strings.SplitSeq(others, "\n\n") {
		if strings.Contains(stack, pkg) {
			found = append(found, strings.TrimSpace(stack))
		}
	}
	return found
}

// bubbleGoroutines returns the stacks of this package's goroutines in the caller's bubble, other
// than the caller.
func bubbleGoroutines() []string {
	stacks := allStacks()
	own, _, _ := strings.Cut(stacks, "\n")
	_, bubble, _ := strings.Cut(own, "synctest bubble ")
	bubble = "synctest bubble " + strings.TrimRight(bubble, "]:")
	var found []string
	for _, stack := range packageGoroutines(stacks) {
		head, _, _ := strings.Cut(stack, "\n")
		if strings.Contains(stack, "internal/synctest.Run(") {
			continue // this goroutine is outside the bubble and waits for it to end
		}
		if strings.Contains(head, bubble+"]") || strings.Contains(head, bubble+",") {
			found = append(found, stack)
		}
	}
	return found
}

// bubbleGoroutinesOf returns the stacks from bubbleGoroutines that are inside a method of the given
// receiver type.
func bubbleGoroutinesOf(receiver string) []string {
	return slices.DeleteFunc(bubbleGoroutines(), func(stack string) bool {
		return !strings.Contains(stack, ".("+receiver+")")
	})
}

func TestLeakCheckFindsRunningGoroutine(t *testing.T) {
	const origin = "created by github.com/memberlist/memberlist.TestLeakCheckFindsRunningGoroutine"
	stop := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		<-stop
	}()
	found := strings.Join(packageGoroutines(allStacks()), "\n\n")
	close(stop)
	<-ended
	if !strings.Contains(found, origin) {
		t.Fatalf("the leak check missed a running goroutine; it found:\n%s", found)
	}
}

// Virtual time.

// inBubble runs f in a synctest bubble, and thus in virtual time, in parallel with other tests.
func inBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	runBubble(t, f)
}

// runBubble is inBubble without t.Parallel. It is for tests that run several bubbles, and for tests
// that inspect process-wide state such as the heap, the global metrics or the log. That includes
// tests that check the calls to an empty Delegate, because a queue in a parallel test can cause a
// further call; see numBlockedDraws.
//
// A bubble's clock does not advance while a goroutine waits for a mutex, so a deadlock on a mutex
// would hang the test. A real-time watchdog turns that into a failure that prints all stacks.
func runBubble(t *testing.T, f func(t *testing.T)) {
	t.Helper()
	watchdog := time.AfterFunc(5*time.Minute, func() { panic(t.Name() + " hangs:\n" + allStacks()) })
	defer watchdog.Stop()
	synctest.Test(t, f)
}

// Assertions and small utilities.

var thorough = flag.Bool("thorough", false, "run random scenarios many times, to find rare failures")

// numRuns returns how many times a test runs a random scenario, or how many entries of a list it
// uses. The result is normally few. It is many with -thorough, which "make stress" sets, and while
// fuzzing, where it gives the fuzzer a larger seed corpus.
func numRuns(few, many int) int {
	if *thorough || isFuzzing() {
		return many
	}
	return few
}

func isFuzzing() bool { return flag.Lookup("test.fuzz").Value.String() != "" }

// requireLen fails the test unless list has n elements. Unlike require.Len, it prints only the
// beginning of a long list.
func requireLen(t require.TestingT, list any, n int, msgAndArgs ...any) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	if have := reflect.ValueOf(list).Len(); have != n {
		require.Fail(t, fmt.Sprintf("got %d elements, want %d: %.500s", have, n, fmt.Sprintf("%+v", list)), msgAndArgs...)
	}
}

// sortedCopy returns a sorted copy of list.
func sortedCopy(list []string) []string {
	list = slices.Clone(list)
	slices.Sort(list)
	return list
}

// requireInFile fails the test unless file contains part. Unlike require.Contains, it does not
// print the whole file.
func requireInFile(t *testing.T, file []byte, part string) {
	t.Helper()
	require.True(t, strings.Contains(string(file), part), "the file does not contain:\n%s", part)
}

// sentinels lists all exported error values.
var sentinels = map[string]error{
	"ErrLabelMismatch":    ErrLabelMismatch,
	"ErrDecrypt":          ErrDecrypt,
	"ErrNotEncrypted":     ErrNotEncrypted,
	"ErrEncrypted":        ErrEncrypted,
	"ErrVersion":          ErrVersion,
	"ErrNodeNameRequired": ErrNodeNameRequired,
	"ErrTimeout":          ErrTimeout,
	"ErrLeft":             ErrLeft,
	"ErrShutdown":         ErrShutdown,
	"ErrTooLarge":         ErrTooLarge,
	"ErrMalformed":        ErrMalformed,
	"ErrRejected":         ErrRejected,
}

// requireOnlySentinel checks that err matches the sentinel kind and no other. If kind is nil, err
// must not match any sentinel.
func requireOnlySentinel(t *testing.T, kind, err error) {
	t.Helper()
	for name, sentinel := range sentinels {
		require.Equal(t, sentinel == kind, errors.Is(err, sentinel), "errors.Is(%v, %s)", err, name)
	}
}

func heapSize() int64 {
	var s runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&s)
	return int64(s.HeapAlloc)
}

// waitLimit is how long a test on real sockets waits for an expected event.
const waitLimit = time.Minute

// receive returns the next value from a channel, and fails the test if none arrives within
// waitLimit.
func receive[T any](t *testing.T, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(waitLimit):
		t.Fatal("timed out waiting to receive from a channel")
		panic("unreachable")
	}
}

// fewestAllocs returns the number of allocations that f makes when the pools it uses are full. It
// takes the minimum over many runs, because the pools are not always full, and rarely are under the
// race detector.
func fewestAllocs(f func()) float64 {
	fewest := testing.AllocsPerRun(1, f)
	for range 1000 {
		if fewest == 0 {
			break
		}
		fewest = min(fewest, testing.AllocsPerRun(1, f))
	}
	return fewest
}
