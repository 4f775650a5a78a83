// SPDX-License-Identifier: Apache-2.0

// Command packagesweep finds the Debian packages that would fail a host with attest_programs. It installs, starts,
// upgrades and purges each package of packages.txt in a new Debian 13 container, and judges what runs there with the
// policy that Omen builds for such a host.
//
// Start reading at [sweep]. system.go runs the container, recorder.go takes the place of IMA, and judge.go replays
// the log. Run it with "make package-sweep".
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/util/termsafe"
)

//go:embed packages.txt
var packageList string

// minHoldingPercent is the share of the packages that must cause no violation.
const minHoldingPercent = 98

// A subject is a package, and a shell command that uses it. The command may be empty.
type subject struct{ name, command string }

func main() {
	nspawn.ExecIfLauncher()
	dir := flag.String("dir", ".cache/package-sweep", "directory for downloads and logs; a package with a log is only judged again")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	switch flag.Arg(0) {
	case recordArgument:
		err = record(flag.Arg(1))
	case listArgument:
		err = logList(ctx)
	case straysArgument:
		err = logStrays(ctx)
	default:
		err = sweep(ctx, *dir, selectSubjects(flag.Args()))
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "packagesweep:", err)
		os.Exit(1)
	}
}

// selectSubjects returns the named packages, which packages.txt need not have, or all of that file.
func selectSubjects(names []string) (subjects []subject) {
	commands := map[string]string{}
	var listed []string
	for line := range strings.Lines(packageList) {
		name, command, _ := strings.Cut(strings.TrimSpace(line), " ")
		if name != "" && name != "#" {
			listed = append(listed, name)
			commands[name] = command
		}
	}
	if len(names) == 0 {
		names = listed
	}
	for _, name := range names {
		subjects = append(subjects, subject{name, commands[name]})
	}
	return subjects
}

// sweep prints a verdict for each package. A package that cannot be tried does not count as holding.
func sweep(ctx context.Context, dir string, subjects []subject) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	archives := filepath.Join(dir, "archives")
	if err := os.MkdirAll(filepath.Join(archives, "partial"), 0o755); err != nil {
		return err
	}
	j := newJudge(archives)
	holding := 0
	for _, s := range subjects {
		v, err := try(ctx, j, filepath.Join(dir, s.name+".log"), s)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			fmt.Printf("untried %s: %v\n", s.name, err)
			continue
		}
		if len(v.violations) == 0 {
			holding++
		}
		printVerdict(s.name, v)
	}
	fmt.Printf("%d of %d packages hold\n", holding, len(subjects))
	if 100*holding < minHoldingPercent*len(subjects) {
		return fmt.Errorf("fewer than %d%% hold", minHoldingPercent)
	}
	return nil
}

func try(ctx context.Context, j *judge, logFile string, s subject) (verdict, error) {
	log, err := os.ReadFile(logFile)
	if errors.Is(err, fs.ErrNotExist) {
		if log, err = exercise(ctx, j.archives, s); err != nil {
			return verdict{}, err
		}
		err = os.WriteFile(logFile, log, 0o644)
	}
	if err != nil {
		return verdict{}, err
	}
	return j.replay(ctx, log)
}

func printVerdict(name string, v verdict) {
	outcome := "holds"
	if len(v.violations) > 0 {
		outcome = "fails"
	}
	fmt.Printf("%s %s (%s)\n", outcome, name, termsafe.Count(len(v.measured), "file"))
	for _, line := range slices.Concat(v.violations, v.notes) {
		fmt.Printf("    %s\n", termsafe.Line(line))
	}
}
