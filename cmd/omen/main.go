// SPDX-License-Identifier: Apache-2.0

// Command omen keeps a fleet's hosts in OpenBao by one file: it makes OpenBao ready,
// enrols hosts, says which names each may have, and shows how they are.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/alecthomas/kong"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/buildinfo"
	"funlab.casa/omen/internal/util/clidoc"
)

// version is set by the linker. Otherwise main derives it from the build information.
var version = buildinfo.Unsaid

func main() {
	version = buildinfo.Version(version)
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as by nohup
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	code := run(ctx, os.Args[1:], os.Stdin, os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run is the program without its process: it returns the exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	// A core dump is a file that others get, with the operator's token in it.
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return handleError(stderr, fmt.Errorf("forbid core dumps: %w", err))
	}
	c := new(cli)
	parser, err := newParser(c, stdout, stderr)
	if err != nil {
		return handleError(stderr, err)
	}
	parsed, err := clidoc.Parse(parser, args)
	if err != nil {
		return handleError(stderr, fmt.Errorf("%w: %w", errUsage, err))
	}
	if parsed == nil { // help was shown
		return 0
	}
	// A command that has a client as a parameter is connected when it runs.
	if err := parsed.BindToProvider(func() *openbao.Client { return openbao.Open(ctx) }); err != nil {
		return handleError(stderr, err)
	}
	return handleError(stderr, parsed.Run(&session{ctx: ctx, cli: c, stdin: stdin, stdout: stdout, stderr: stderr}))
}

func newParser(c *cli, stdout, stderr io.Writer) (*kong.Kong, error) {
	return kong.New(c,
		kong.Name("omen"),
		kong.Description("Manages a fleet of hosts in one file: each with its TPM and the certificates that it may have."),
		kong.Writers(stdout, stderr),
		kong.Bind(clidoc.Describe(manPageInfo)),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
	)
}
