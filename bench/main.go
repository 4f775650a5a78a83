// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/bench/steady"
	"funlab.casa/omen/internal/testutil/testnet"
)

// totalTimeout bounds the whole benchmark run.
const totalTimeout = 4 * time.Hour

func main() {
	switch {
	case len(os.Args) == 4 && os.Args[1] == "bare":
		os.Exit(baselineMain(os.Args[2], os.Args[3]))
	case len(os.Args) == 4 && os.Args[1] == stubSubcommand:
		os.Exit(exitCode(serveStub(os.Args[2], os.Args[3])))
	case len(os.Args) == 5 && os.Args[1] == "restart":
		os.Exit(restartMain(os.Args[2], os.Args[3], os.Args[4]))
	case len(os.Args) == 3 && os.Args[1] == steady.TraceCommand:
		os.Exit(exitCode(steady.TraceThisHost(context.Background(), os.Args[2], os.Stdout)))
	case len(os.Args) == 2 && networkBenchmarks[os.Args[1]] != nil:
		code, done := testnet.Enter()
		if !done {
			code = exitCode(runNetworkBenchmark(os.Args[1]))
		}
		os.Exit(code)
	default:
		os.Exit(exitCode(runBenchmarks()))
	}
}

func exitCode(err error) int {
	if err == nil {
		return 0
	}
	fmt.Fprintln(os.Stderr, "bench:", err)
	return 1
}

func runBenchmarks() error {
	short := flag.Bool("short", false, "fewer pairs and hosts; print, and write no file")
	only := flag.String("only", "", "groups to measure, comma-separated, of "+groupNames(groups)+"; print, and write no file")
	update := flag.Bool("update", false, "with -only: write the files, too, and keep there what was not measured")
	dir := flag.String("dir", "", "where the servers keep their data; the system's directory for temporary files by default")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, totalTimeout)
	defer cancel()
	b, err := newBench(*short, *dir)
	if err != nil {
		return err
	}
	defer b.Close()
	selected, err := selectGroups(*only)
	if err != nil {
		return err
	}
	if *short && *only == "" {
		selected = slices.DeleteFunc(selected, func(g group) bool { return g.fullOnly })
	}
	save := func() error { return nil }
	if !*short && (*only == "" || *update) {
		if err := b.loadPreviousResults(); err != nil {
			return err
		}
		save = b.writeResults
	}
	if err := b.buildNullPlugin(ctx); err != nil {
		return err
	}
	err = b.measure(ctx, selected, save)
	fmt.Print(b.renderMarkdown())
	if err != nil {
		return err
	}
	return b.checkTargets()
}

// selectGroups returns the groups in the comma-separated list only. If the list is empty, it
// returns all groups that are not opt-in.
func selectGroups(names string) ([]group, error) {
	if names == "" {
		return defaultGroups(), nil
	}
	var selected []group
	for name := range strings.SplitSeq(names, ",") {
		found := false
		for _, g := range groups {
			if g.name == name {
				selected = append(selected, g)
				found = true
			}
		}
		if !found {
			return nil, fmt.Errorf("no group is called %q: they are %s", name, groupNames(groups))
		}
	}
	return selected, nil
}
