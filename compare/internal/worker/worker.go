// Package worker runs jobs in child processes, each of which is limited to one CPU. Jobs and
// outcomes are values that can be encoded as JSON.
package worker

import (
	"bufio"
	"bytes"
	"cmp"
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

// Worker is a child process that runs jobs one at a time. If the process dies, only the current job
// fails, and the next job gets a new process. A Worker is not safe for concurrent use.
type Worker struct {
	Path  string        // the executable; if empty, the current one
	Args  []string      // arguments of the process, which must call Serve
	Limit time.Duration // maximum time for a job

	process  *exec.Cmd
	jobs     io.WriteCloser
	results  *bufio.Reader
	stderr   *bytes.Buffer
	timedOut atomic.Bool // the current job has exceeded Limit
}

func (w *Worker) start() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	w.process = exec.Command(cmp.Or(w.Path, self), w.Args...)
	// Virtual time advances when no goroutine can run, which is detected fastest with one CPU. GOGC
	// is raised because memory is plentiful and garbage collection would otherwise take most of the
	// time. On a busy machine, preemption signals would take a fifth of the time.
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
		// SIGQUIT makes a Go program print its goroutines.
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
	// The worker writes the outcome, and then a second line if its bubble ended without a panic.
	for _, into := range []any{outcome, new(bool)} {
		line, err := w.results.ReadBytes('\n')
		if err != nil {
			return w.exitError(err)
		}
		// If the test panics before it reports an outcome, the line is not JSON.
		if err := json.Unmarshal(line, into); err != nil {
			return w.exitError(fmt.Errorf("unexpected output %q", line))
		}
	}
	return nil
}

// exitError stops the worker and returns an error that describes why it ended, based on its
// standard error.
func (w *Worker) exitError(err error) error {
	w.Stop()
	if w.timedOut.Swap(false) {
		return fmt.Errorf("the job took longer than %s; the goroutines are in %s", w.Limit, w.saveStderr())
	}
	summary, _, _ := strings.Cut(w.stderr.String(), "\n\n")
	return fmt.Errorf("the worker process ended: %w: %.2000s", err, summary)
}

// saveStderr writes the worker's standard error to a temporary file. It returns the file's name, or
// the error text if that fails.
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

// Each calls do for each job, using the given number of workers with the given arguments and time
// limit.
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

// Serve is the main function of a worker process. It reads jobs from standard input and writes
// their outcomes to standard output. Because a synctest bubble needs a *testing.T, Serve obtains
// one from testing.Main and passes it to do. do must call report with the outcome before its bubble
// ends, because the bubble panics if goroutines remain.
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

// OpenLog opens a log file for appending. It returns nil if name is empty.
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
