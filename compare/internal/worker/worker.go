// Package worker runs jobs in child processes. These are copies of the program, each on one
// processor. Jobs and outcomes are values that can be encoded as JSON.
package worker

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// Worker is a child process that does jobs one after the other. If it dies, only the current
// job fails, and the next one gets a new process. A Worker is not safe for concurrent use.
type Worker struct {
	Args  []string      // arguments of the process, which must call Serve
	Limit time.Duration // maximum time for a job

	process  *exec.Cmd
	jobs     io.WriteCloser
	results  *bufio.Reader
	stderr   *bytes.Buffer
	timedOut atomic.Bool // the limit has passed
}

func (w *Worker) start() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	w.process = exec.Command(self, w.Args...)
	// Virtual time continues when no goroutine can run, and a single processor detects this
	// fastest. There is enough memory, and garbage collection would take most of the time. On a
	// busy machine the signals that preempt goroutines would take a fifth of the time.
	w.process.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400", "GODEBUG=asyncpreemptoff=1,"+os.Getenv("GODEBUG"))
	w.stderr = &bytes.Buffer{}
	w.process.Stderr = w.stderr
	if w.jobs, err = w.process.StdinPipe(); err != nil {
		return err
	}
	results, err := w.process.StdoutPipe()
	if err != nil {
		return err
	}
	w.results = bufio.NewReader(results)
	return w.process.Start()
}

// Stop stops the process, if there is one.
func (w *Worker) Stop() {
	if w.process == nil {
		return
	}
	w.jobs.Close()
	w.process.Wait()
	w.process = nil
}

// Do runs a job and decodes its outcome.
func (w *Worker) Do(job, outcome any) error {
	if w.process == nil {
		if err := w.start(); err != nil {
			return err
		}
	}
	process := w.process.Process
	timer := time.AfterFunc(w.Limit, func() {
		w.timedOut.Store(true)
		// A Go program prints its goroutines after this signal.
		if process.Signal(syscall.SIGQUIT) != nil {
			process.Kill()
		}
	})
	defer timer.Stop()
	text, err := json.Marshal(job)
	if err != nil {
		return err
	}
	if _, err := w.jobs.Write(append(text, '\n')); err != nil {
		return w.exitError(err)
	}
	// The second line means that the bubble has ended without a panic.
	for _, into := range []any{outcome, new(bool)} {
		line, err := w.results.ReadBytes('\n')
		if err != nil {
			return w.exitError(err)
		}
		if err := json.Unmarshal(line, into); err != nil { // a test that panics first writes this here
			return w.exitError(fmt.Errorf("it said %q", line))
		}
	}
	return nil
}

// exitError stops the worker and returns an error with the end of its output.
func (w *Worker) exitError(err error) error {
	w.Stop()
	if w.timedOut.Swap(false) {
		return fmt.Errorf("the job took longer than %s; the goroutines are in %s", w.Limit, w.saveStderr())
	}
	summary, _, _ := strings.Cut(w.stderr.String(), "\n\n")
	return fmt.Errorf("the worker process ended: %w: %.2000s", err, summary)
}

// saveStderr writes the last output of the worker to a file. It returns the name of the file, or
// the reason why there is none.
func (w *Worker) saveStderr() string {
	f, err := os.CreateTemp("", "goroutines-*.txt")
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	if _, err := f.Write(w.stderr.Bytes()); err != nil {
		return err.Error()
	}
	return f.Name()
}

// Each runs do for each job, on the given number of workers with these arguments and limit.
func Each[J any](number int, args []string, limit time.Duration, jobs []J, do func(*Worker, J)) {
	todo := make(chan J, len(jobs))
	for _, job := range jobs {
		todo <- job
	}
	close(todo)
	var workers sync.WaitGroup
	for range max(1, number) {
		workers.Go(func() {
			w := &Worker{Args: args, Limit: limit}
			defer w.Stop()
			for job := range todo {
				do(w, job)
			}
		})
	}
	workers.Wait()
}

// Serve is the main function of a worker process. It reads jobs from its input and writes their
// outcomes to its output. do gets a *testing.T, since a synctest bubble needs one. Outside go
// test, testing.Main provides it. do must call report with the outcome before its bubble ends,
// since the bubble panics if goroutines remain.
func Serve[J, O any](do func(t *testing.T, job J, report func(O))) {
	serve := func(t *testing.T) {
		jobs, results := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
		encode := func(what any) {
			if err := results.Encode(what); err != nil {
				t.Error(err)
			}
		}
		for {
			var job J
			if err := jobs.Decode(&job); err != nil {
				if err != io.EOF {
					t.Error(err)
				}
				return
			}
			do(t, job, func(outcome O) { encode(outcome) })
			encode(true)
		}
	}
	testing.Main(func(string, string) (bool, error) { return true, nil },
		[]testing.InternalTest{{Name: "work", F: serve}}, nil, nil)
}

// OpenLog opens a file to append log lines. Without a name it returns nil.
func OpenLog(t *testing.T, name string) io.Writer {
	if name == "" {
		return nil
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}
