// SPDX-License-Identifier: Apache-2.0

// Command omen is the operator's tool for managing a fleet of hosts in OpenBao from one file,
// fleet.toml. It sets up OpenBao, enrols hosts, defines which names each host may have in its
// certificates, and reports the hosts' state.
//
// This package holds only flags, output and exit codes; the logic is in internal/operator. Start
// with cli.go, which lists the commands. Each command is a struct with a Run method that kong
// calls.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/alecthomas/kong"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/internal/util/clidoc"
	"funlab.casa/omen/internal/util/output"
	"funlab.casa/omen/internal/util/requestlog"
	"funlab.casa/omen/internal/util/termwrap"
)

// version is set by the linker. Otherwise main derives it from the build information.
var version = buildinfo.Unset

func main() {
	version = buildinfo.Version(version)
	output.CatchSIGPIPE()
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	// Stop on SIGHUP too, unless it is ignored, as it is under nohup.
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run executes omen with the given arguments and streams, and returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	out := output.NewWriter(stdout)
	code := runCommandLine(ctx, args, stdin, out, stderr)
	outputCode := out.Finish(func(err error) int { return handleError(termwrap.NewWriter(stderr, termwrap.Width(stderr)), err) })
	if code == 0 || code == exitDifference { // these codes promise a complete result
		return cmp.Or(outputCode, code)
	}
	return code
}

func runCommandLine(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	// Disable core dumps. A core dump would contain the operator's token and may be shared with
	// others.
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return handleError(stderr, fmt.Errorf("disable core dumps: %w", err))
	}
	c := new(cli)
	parser, err := newParser(c, stdout, stderr)
	debugLog := slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	stderr = termwrap.NewWriter(stderr, termwrap.Width(stderr))
	if err != nil {
		return handleError(stderr, err)
	}
	parsed, err := clidoc.Parse(parser, args)
	if errors.Is(err, clidoc.ErrNoCommand) {
		return exitUsage
	}
	if err != nil {
		return handleError(stderr, fmt.Errorf("%w: %w", errUsage, err))
	}
	if parsed == nil { // the parser has already printed the help text
		return 0
	}
	if c.LogLevel == "debug" {
		ctx = requestlog.NewContext(ctx, debugLog)
	}
	s := &session{ctx: ctx, cli: c, stdin: stdin, stdout: stdout, stderr: stderr}
	// Connect to OpenBao lazily, only for commands whose Run method has a client parameter.
	if err := parsed.BindToProvider(func() *openbao.Client { return s.open(fleetFileOf(parsed)) }); err != nil {
		return handleError(stderr, err)
	}
	code := handleError(stderr, s.explainUnsetAddress(parsed.Run(s)))
	for _, bao := range s.clients {
		bao.RequestBackup()
	}
	s.noteNamespace(code != 0)
	return code
}

func newParser(c *cli, stdout, stderr io.Writer) (*kong.Kong, error) {
	return clidoc.New(c,
		kong.Name("omen"),
		kong.Description("Set up OpenBao and manage the hosts that get certificates from it with their TPM. "+
			"To install OpenBao and Keylime, or to restore a lost machine, see omen-setup --help."),
		kong.Writers(stdout, stderr),
		kong.Bind(clidoc.ManPageInfoFunc(manPageInfo)),
	)
}
