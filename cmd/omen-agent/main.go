// SPDX-License-Identifier: Apache-2.0

// Command omen-agent manages a host's certificates. It proves the identity of the host's TPM to
// OpenBao, requests certificates for keys that never leave the host, and installs them atomically.
// If a service does not present its new certificate, omen-agent rolls back.
//
// This package contains only flags, output and exit codes. Start reading at cli.go, which lists the
// commands. Package agent does the work.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/alecthomas/kong"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/host/unitgen"
	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/internal/util/clidoc"
	"funlab.casa/omen/internal/util/output"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/termwrap"
)

// version is set by the linker. Otherwise main derives it from the build information.
var version = buildinfo.Unset

func main() {
	if filepath.Base(os.Args[0]) == unitgen.GeneratorName { // systemd runs the generator through a symlink
		unitgen.Main(os.Args[1:], os.Stderr)
		return
	}
	version = buildinfo.Version(version)
	output.CatchSIGPIPE()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run executes the command line and returns the exit code. It is separate from main so that tests
// can call it.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	out := output.NewWriter(stdout)
	code := runCommandLine(ctx, args, out, stderr)
	outputCode := out.Finish(func(err error) int { return reportError(stderr, err) })
	if code == 0 || code == exitWaiting { // these codes promise a complete result
		return cmp.Or(outputCode, code)
	}
	return code
}

func runCommandLine(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	// Disable core dumps. Most commands hold private keys in memory, and a core file could expose
	// them.
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return reportError(stderr, fmt.Errorf("disable core dumps: %w", err))
	}
	c := new(cli)
	parser, err := newParser(c, stdout, stderr)
	if err != nil {
		return reportError(stderr, err)
	}
	parsed, err := clidoc.Parse(parser, args)
	if errors.Is(err, clidoc.ErrNoCommand) {
		return exitUsage
	}
	if err != nil {
		return reportError(stderr, usageError(err))
	}
	if parsed == nil { // kong has already printed the help text
		return 0
	}
	return reportError(stderr, parsed.Run(c.newInvocation(ctx, parsed.Command(), stdout, stderr)))
}

func newParser(c *cli, stdout, stderr io.Writer) (*kong.Kong, error) {
	return clidoc.New(c,
		kong.Name("omen-agent"),
		kong.Description("Get certificates from OpenBao with this host's TPM, install them and keep them renewed."),
		kong.Writers(stdout, stderr),
		kong.Bind(clidoc.ManPageInfoFunc(manPageInfo)),
		kong.BindToProvider((*invocation).newAgent), // supplies the *agent.Agent parameter of Run methods
		kong.Vars{"config": configPath},
	)
}

// reportError prints err and its hint, and returns the exit code. It returns 0 if err is nil.
func reportError(stderr io.Writer, err error) int {
	if err == nil {
		return 0
	}
	stderr = termwrap.NewWriter(stderr, termwrap.Width(stderr))
	termsafe.Fprintf(stderr, "omen-agent: error: %s\n", termsafe.Error(err, "  "))
	if h := hintFor(err); h != "" {
		termsafe.Fprintf(stderr, "omen-agent: hint: %s\n", h)
	}
	return exitCode(err)
}

// errUsage is wrapped by errors about an invalid command line.
var errUsage = errors.New("usage")

func usageError(err error) error { return fmt.Errorf("%w: %w", errUsage, err) }
