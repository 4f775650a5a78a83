// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
)

type allowPackagesCommand struct {
	Apt  bool `help:"Read the names of the package files from standard input, as apt writes them." xor:"source" required:""`
	Dpkg int  `help:"Take the package files from the command line of this dpkg process." xor:"source" required:"" placeholder:"PID"`

	Diversions bool `help:"Wait for the programs that dpkg has just diverted." xor:"source" required:""`
}

// Run waits until the packages that apt or dpkg is about to install are allowed. Its failure stops them.
func (c *allowPackagesCommand) Run(inv *invocation) error {
	var stop func()
	inv.ctx, stop = aptgate.EndWithApt(inv.ctx)
	defer stop()
	if c.Diversions {
		return allowDiversions(inv)
	}
	paths, err := c.packageFiles()
	if err != nil {
		return errhint.Errorf(aptgate.Hint, "find the package files: %w", err)
	}
	if len(paths) == 0 {
		return nil
	}
	a, err := inv.newAgent()
	if err != nil {
		gate := aptgate.Gate{Server: unconfiguredServer{err}, Log: inv.log}
		return gate.Allow(inv.ctx, paths)
	}
	defer a.WakeDaemon() // it reports the alarm, or its end
	return a.PackageGate().Allow(inv.ctx, paths)
}

func allowDiversions(inv *invocation) error {
	isTarget, err := dpkg.System{}.IsTarget(os.Getenv)
	if !isTarget {
		return err
	}
	gate := &aptgate.Gate{Log: inv.log}
	if a, err := inv.newAgent(); err == nil {
		gate = a.PackageGate()
	} else {
		gate.Server = unconfiguredServer{err}
	}
	if err := gate.AllowDiversions(inv.ctx); err != nil {
		return fmt.Errorf("running a newly diverted program is a violation until omen-agent.service has reported it: %w", err)
	}
	return nil
}

func (c *allowPackagesCommand) packageFiles() ([]string, error) {
	if !c.Apt {
		return dpkg.System{}.Incoming(c.Dpkg, os.Getenv)
	}
	input, err := io.ReadAll(os.Stdin)
	if err != nil {
		return nil, fmt.Errorf("read standard input: %w", err)
	}
	return strings.FieldsFunc(string(input), func(r rune) bool { return r == '\n' }), nil
}

// unconfiguredServer stands for OpenBao while agent.toml is unusable, which stops only a host that needs an answer.
type unconfiguredServer struct{ err error }

func (s unconfiguredServer) Read(context.Context, bao.PackageScope) (*keylimestate.PackageStatus, error) {
	return nil, aptgate.FinalError{Err: s.err}
}

func (s unconfiguredServer) Write(context.Context, string) (*keylimestate.PackageStatus, error) {
	return nil, aptgate.FinalError{Err: s.err}
}

func (unconfiguredServer) Forget() {}
