// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/lists"
)

// A judge stands for the tenant's host and the verifier.
type judge struct {
	archives string // apt's downloads
	programs map[packagelist.Package]allowlist.List
}

func newJudge(archives string) *judge {
	return &judge{archives: archives, programs: map[packagelist.Package]allowlist.List{}}
}

// A verdict is the outcome for one package.
type verdict struct {
	measured   allowlist.List
	violations []string
	notes      []string // such as programs that have not run, but would be violations
}

// replay checks each measurement against the policy of its time. That policy has all packages of the log, because
// apt waits for them, but only the diversions and copies that the host has named by then.
func (j *judge) replay(ctx context.Context, log []byte) (verdict, error) {
	events, packages, err := parseLog(log)
	if err != nil {
		return verdict{}, err
	}
	if err := j.readPackages(ctx, packages); err != nil {
		return verdict{}, err
	}
	v := verdict{measured: allowlist.List{}}
	var diversions []packagelist.Diversion
	matcher := j.matcher(packages, nil)
	for _, e := range events {
		switch {
		case e.Measured != nil:
			v.check(matcher, *e.Measured)
		case e.List != "":
			list, _ := packagelist.Parse(e.List) // parseLog has checked it
			diversions = lists.Union(diversions, list.Diversions...)
			matcher = j.matcher(packages, diversions)
		case e.Note != "":
			v.notes = append(v.notes, e.Note)
		}
		for _, stray := range e.Strays {
			if !matcher.Excludes(allowlist.LoggedPath(stray)) {
				v.notes = append(v.notes, "stray "+stray)
			}
		}
	}
	if len(v.measured) == 0 {
		return verdict{}, errors.New("the log has no measurement")
	}
	return v, nil
}

func (v *verdict) check(matcher allowlist.Matcher, measured allowlist.Entry) {
	if v.measured[measured] || measured.Path == guestProgram {
		return
	}
	v.measured[measured] = true
	if reason := matcher.Rejection(allowlist.LogEntry{Entry: measured, Template: "ima-ng", Algorithm: "sha256"}); reason != "" {
		v.violations = append(v.violations, fmt.Sprintf("%s %s", reason, measured.Path))
	}
}

// parseLog also returns every package that the log's lists name.
func parseLog(log []byte) (events []event, packages []packagelist.Package, err error) {
	for line := range bytes.Lines(log) {
		var e event
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, nil, err
		}
		events = append(events, e)
		if e.List == "" {
			continue
		}
		list, err := packagelist.Parse(e.List)
		if err != nil {
			return nil, nil, err
		}
		packages = lists.Union(packages, list.Installed...)
	}
	return events, packages, nil
}

func (j *judge) readPackages(ctx context.Context, packages []packagelist.Package) error {
	for _, p := range packages {
		if j.programs[p] != nil {
			continue
		}
		file := p.Name + "_" + strings.ReplaceAll(p.Version, ":", "%3a") + "_" + p.Architecture + ".deb"
		deb, err := allowlist.ReadDeb(ctx, filepath.Join(j.archives, file), allowlist.MergedUsr)
		if err != nil {
			return fmt.Errorf("read %s: %w", file, err)
		}
		j.programs[p] = deb.Programs
	}
	return nil
}

func (j *judge) matcher(packages []packagelist.Package, named []packagelist.Diversion) allowlist.Matcher {
	diversions := allowlist.Diversions{}
	for _, d := range named {
		if d.IsCompact() {
			diversions.Add(allowlist.Diversion(d))
		}
	}
	programs := allowlist.List{}
	for _, p := range packages {
		maps.Copy(programs, j.programs[p].OnHost(p.Name, diversions))
	}
	matcher, _ := allowlist.NewMatcher(allowlist.HostPolicy(allowlist.Policy{}, programs, allowlist.Origin{})) // Omen's own exclusions cause no warning
	return matcher
}
