// Suite runs the test suites of programs that use github.com/hashicorp/memberlist against the
// library in this repository, and compares each test's result with its result on v0.7.0:
//
//	go run ./interop/cmd/suite                     all programs in programs.go
//	go run ./interop/cmd/suite -only Serf,Weav     those whose names match
//
// It downloads each module with the go command, and makes two copies in a temporary directory. Both
// copies require memberlist v0.7.0 and any other modules listed for the program, and one copy gets
// a replace directive. It then tests the packages that depend on memberlist: once with v0.7.0, and
// -runs times with the checkout. For a program that needs a fork of memberlist, the fork is the
// reference. Where the system allows it, the tests run in a network namespace that has only a
// loopback interface.
//
// The exit status is 0 if every test that passes with the reference also passes in every run with
// the checkout. Because some tests depend on timing, a failed test is retried on its own up to
// -retries times. If a test terminates the process, the tests that had not started are run
// afterwards, so that neither side misses any.
//
// With -write, the results are written to the records directory, one file per program, and
// summarized in compare/applications.md. A record names the commit, so -write requires a clean
// working tree and a commit that has been pushed. With -recorded, only the checkout is tested, and
// its results are compared with the records.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/memberlist/memberlist/compare/internal/report"
)

// recordDir holds one file of results per program.
const recordDir = "interop/cmd/suite/records"

type settings struct {
	checkout      string // directory of this library
	commit        string // commit of the checkout, for the records
	runs, retries int
	recorded      bool
	write         bool
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("suite: ")
	var s settings
	only := flag.String("only", "", "test only programs whose name matches this `regexp`")
	flag.IntVar(&s.runs, "runs", 2, "`number` of runs with the checkout")
	flag.IntVar(&s.retries, "retries", 3, "maximum `number` of times to retry a failed test on its own, with either library")
	flag.BoolVar(&s.recorded, "recorded", false, "compare with the records instead of testing the reference library")
	flag.BoolVar(&s.write, "write", false, "update the records and the table in compare/applications.md")
	flag.Parse()
	if flag.NArg() > 0 || s.runs < 1 || s.recorded && s.write {
		flag.Usage()
		os.Exit(2)
	}
	selected, err := selectPrograms(*only)
	if err != nil {
		log.Fatal(err)
	}
	if s.write {
		if err := report.CheckRecordable(); err != nil {
			log.Fatal(err)
		}
		s.commit = report.Commit()
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := runAll(ctx, s, selected); err != nil {
		log.Fatal(err)
	}
}

// errRegression means that some tests pass with the reference but not with the checkout.
var errRegression = errors.New("tests that pass with the reference do not pass with this library")

// runAll tests the programs one after another, and continues after a failure.
func runAll(ctx context.Context, s settings, selected []program) error {
	var err error
	if s.checkout, err = output(ctx, ".", "go", "list", "-m", "-f", "{{.Dir}}", ourPath); err != nil {
		return err
	}
	var failures []error
	for _, p := range selected {
		fmt.Printf("\n%s: %s\n%s\n", p.name, p.heading(), p.note)
		if err := compare(ctx, s, p); err != nil {
			fmt.Printf("FAILED: %v\n", err)
			failures = append(failures, fmt.Errorf("%s: %w", p.name, err))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	if s.write {
		failures = append(failures, writeDoc(docPath, recordDir))
	}
	return errors.Join(failures...)
}

// compare runs one program's tests with both libraries and compares the results.
func compare(ctx context.Context, s settings, p program) error {
	var base *result
	if s.recorded {
		rec, err := readRecord(recordDir, p)
		if err != nil {
			return err
		}
		base = rec.runs[0]
		fmt.Printf("on %s, as recorded: %d passed\n", p.reference(), len(base.testsWith("pass")))
	}
	work, cleanup, err := prepare(ctx, s, p)
	if err != nil {
		return err
	}
	defer cleanup()
	fmt.Printf("network: %s\n", work.sandbox)
	if base == nil {
		if base, err = work.theirs.run(ctx, work.sandbox, s); err != nil {
			return err
		}
		fmt.Printf("on %s: %s\n", p.reference(), base.summary())
	}
	runs, same := []*result{base}, true
	for i := range s.runs {
		got, err := work.ours.run(ctx, work.sandbox, s)
		if err != nil {
			return err
		}
		fmt.Printf("on this library, run %d of %d: %s\n", i+1, s.runs, got.summary())
		same = base.stillPassesIn(got, os.Stdout) && same
		runs = append(runs, got)
	}
	base.printNotPassed(os.Stdout)
	if s.write {
		err = writeRecord(recordDir, p, record{date: time.Now().Format(time.DateOnly), commit: s.commit, runs: runs})
	}
	if !same {
		err = errors.Join(errRegression, err)
	}
	return err
}
