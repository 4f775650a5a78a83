// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"funlab.casa/omen/install/service"
)

// Status is how a check ended.
type Status string

// The statuses.
const (
	OK            Status = "ok"
	Warning       Status = "warning"        // works, and is weaker or will not work for long
	Problem       Status = "problem"        // a renewal, or a service, fails by it
	NotApplicable Status = "not applicable" // there is nothing to check, or no way to check it
)

// Area is the part of a renewal that a check is about.
type Area string

// The areas, in the order of a renewal.
const (
	AreaConfiguration Area = "configuration"
	AreaTPM           Area = "tpm"
	AreaServer        Area = "server" // to reach it
	AreaLogin         Area = "login"
	AreaIssuing       Area = "issuing"
	AreaInstall       Area = "install"
	AreaService       Area = "service"
)

// Result is one thing that a check saw.
type Result struct {
	Check  string `json:"check"`
	Area   Area   `json:"area"`
	About  string `json:"about,omitempty"` // an address, a certificate, a file
	Status Status `json:"status"`
	Seen   string `json:"seen"`
	Remedy string `json:"remedy,omitempty"`
}

// Check is one question to the host.
type Check struct {
	Name   string `json:"name"`
	Area   Area   `json:"area"`
	Asks   string `json:"asks"`   // what is checked
	Remedy string `json:"remedy"` // of most problems; a result may know a better one

	needs []string // checks that have to succeed first
	root  bool     // only root sees what it looks at
	run   func(context.Context, *exam) []Result
}

// How long a check may take: enough for a request to a slow OpenBao, and longer than a command to
// the TPM may take, so that the check can tell what does not respond. grace is how much longer one
// that does not heed its end is waited for.
const (
	timeout = 6 * time.Minute
	grace   = 5 * time.Second
)

// Checks returns all checks, in the order in which they run.
func Checks() []Check {
	return slices.Concat(configurationChecks(), tpmChecks(), keyChecks(), serverChecks(), loginChecks(), pkiChecks(),
		certificateChecks(), keylimeChecks(), systemChecks(), ownUnitChecks(), extraChecks(), alarmChecks(), rivalChecks(),
		keylimeAgentChecks(), serviceChecks())
}

// Doctor says which host to look at.
type Doctor struct {
	Config string             // path of agent.toml
	Root   string             // what the host's files are below; "" for "/"
	Only   []string           // names of checks; nil is all. What they need is made too
	Skip   []string           // names of checks that are left out
	Hint   func(error) string // the remedy of an error; nil for the one that it carries
	Log    *slog.Logger       // nil for none

	units func(ctx context.Context, names []string) ([]service.State, error) // asks systemd; nil for this host's
}

// Examine makes the checks. It is an error to name an unknown check.
func (d Doctor) Examine(ctx context.Context) ([]Result, error) {
	chosen, err := d.chosen()
	if err != nil {
		return nil, err
	}
	p := d.newExam()
	defer p.close()
	var all []Result
	for _, c := range chosen {
		all = append(all, c.make(ctx, p, all)...)
	}
	return all, nil
}

// chosen returns the checks that were asked for, and those that they need.
func (d Doctor) chosen() ([]Check, error) {
	all := Checks()
	for _, name := range slices.Concat(d.Only, d.Skip) {
		if !slices.ContainsFunc(all, func(c Check) bool { return c.Name == name }) {
			return nil, fmt.Errorf("no check %q", name)
		}
	}
	wanted := slices.Clone(d.Only)
	for _, c := range slices.Backward(all) { // what is needed comes before
		if slices.Contains(wanted, c.Name) {
			wanted = append(wanted, c.needs...)
		}
	}
	return slices.DeleteFunc(all, func(c Check) bool {
		return slices.Contains(d.Skip, c.Name) || len(d.Only) > 0 && !slices.Contains(wanted, c.Name)
	}), nil
}

// make makes one check, unless what it needs is missing.
func (c Check) make(ctx context.Context, p *exam, before []Result) []Result {
	results := c.blocked(before)
	if results == nil {
		results = c.bounded(ctx, p)
	}
	for i := range results {
		results[i].Check, results[i].Area = c.Name, c.Area
		if results[i].Remedy == "" && (results[i].Status == Problem || results[i].Status == Warning) {
			results[i].Remedy = c.Remedy
		}
	}
	return results
}

const rootAlone = "only root can check this"

// blocked says which check has to succeed first, nil when none has.
func (c Check) blocked(before []Result) []Result {
	if c.root && os.Geteuid() != 0 {
		return notApplicable(rootAlone)
	}
	for _, need := range c.needs {
		succeeded := slices.ContainsFunc(before, func(r Result) bool { return r.Check == need && (r.Status == OK || r.Status == Warning) })
		if !succeeded {
			return notApplicable("not checked: %s has to succeed first", need)
		}
	}
	return nil
}

// bounded runs a check with a timeout. A check that hangs or panics is a problem, and the others go
// on.
func (c Check) bounded(ctx context.Context, p *exam) []Result {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	done := make(chan []Result, 1)
	go func() {
		defer func() {
			if cause := recover(); cause != nil {
				done <- problem("", "report this bug with the output of omen-agent version", "the check crashed: %v", cause)
			}
		}()
		done <- c.run(ctx, p)
	}()
	select {
	case results := <-done:
		return results
	case <-time.After(timeout + grace):
		return problem("", "", "no answer within %s", timeout)
	}
}

func result(status Status, about, remedy, format string, args ...any) []Result {
	return []Result{{Status: status, About: about, Remedy: remedy, Seen: fmt.Sprintf(format, args...)}}
}

func ok(about, format string, args ...any) []Result { return result(OK, about, "", format, args...) }

func warning(about, remedy, format string, args ...any) []Result {
	return result(Warning, about, remedy, format, args...)
}

func problem(about, remedy, format string, args ...any) []Result {
	return result(Problem, about, remedy, format, args...)
}

func notApplicable(format string, args ...any) []Result {
	return result(NotApplicable, "", "", format, args...)
}

// failed is a problem with the text and the remedy of an error. That only root may read
// something is not a problem of the host.
func (p *exam) failed(about string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", rootAlone, err)
	}
	return problem(about, p.Hint(err), "%v", err)
}

// unreadable is the result of a check that cannot tell whether all is well, because it could not read
// a file or directory.
func unreadable(about string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", rootAlone, err)
	}
	return warning(about, "make it readable, or check it by hand", "not checked: %v", err)
}

// judge returns the problem of an error, or else that all is well.
func (p *exam) judge(about string, err error, good string) []Result {
	if err != nil {
		return p.failed(about, err)
	}
	return ok(about, "%s", good)
}

// collect returns the results of all elements.
func collect[T any](all []T, check func(T) []Result) (results []Result) {
	for _, one := range all {
		results = append(results, check(one)...)
	}
	return results
}

// or returns the results, or the others if there are none.
func or(results, others []Result) []Result {
	if len(results) == 0 {
		return others
	}
	return results
}

// eachOf is collect for a check that is not applicable without a result.
func eachOf[T any](all []T, none string, check func(T) []Result) []Result {
	return or(collect(all, check), notApplicable("%s", none))
}
