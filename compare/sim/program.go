package sim

// This file builds the programs of the experiments that run a real application.

import (
	"github.com/memberlist/memberlist/compare/internal/checkout"
)

// Programs holds the builds of each experiment's Program, by the name of the experiment.
type Programs map[string]checkout.DropInBuilds

// BuildPrograms builds the Program of each experiment that has one, in the directory dir.
func BuildPrograms(experiments []*Experiment, dir string) (Programs, error) {
	programs := Programs{}
	for _, e := range experiments {
		if e.Program == "" {
			continue
		}
		builds, err := checkout.BuildDropIn(e.Program, dir)
		if err != nil {
			return nil, err
		}
		programs[e.Name] = builds
	}
	return programs, nil
}

// Executable returns the path of the worker that runs a job, or "" if [Job.Do] runs it.
func (p Programs) Executable(job Job) string {
	if job.Variant.Theirs {
		return p[job.Experiment].Theirs
	}
	return p[job.Experiment].Ours
}
