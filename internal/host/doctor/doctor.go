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

	dependsOn []string // checks that have to succeed first
	needsRoot bool     // only root sees what it looks at
	run       func(context.Context, *checkEnv) []Result
}

// How long a check may take: enough for a request to a slow OpenBao, and longer than a command to
// the TPM may take, so that the check can tell what does not respond. grace is how much longer one
// that does not heed its end is waited for.
const (
	checkTimeout     = 6 * time.Minute
	checkGracePeriod = 5 * time.Second
)

// Checks returns all checks, in the order in which they run.
func Checks() []Check {
	return slices.Concat(configurationChecks(), tpmChecks(), keyChecks(), serverChecks(), loginChecks(), pkiChecks(),
		certificateChecks(), keylimeChecks(), systemChecks(), agentUnitChecks(), sideServiceChecks(), alarmChecks(), conflictChecks(),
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

	unitStates func(ctx context.Context, names []string) ([]service.State, error) // asks systemd; nil for this host's
}

// Examine makes the checks. It is an error to name an unknown check.
func (d Doctor) Examine(ctx context.Context) ([]Result, error) {
	checks, err := d.selectChecks()
	if err != nil {
		return nil, err
	}
	env := d.newCheckEnv()
	defer env.close()
	var results []Result
	for _, c := range checks {
		results = append(results, c.execute(ctx, env, results)...)
	}
	return results, nil
}

// selectChecks returns the checks that were asked for, and those that they need.
func (d Doctor) selectChecks() ([]Check, error) {
	all := Checks()
	for _, name := range slices.Concat(d.Only, d.Skip) {
		if !slices.ContainsFunc(all, func(c Check) bool { return c.Name == name }) {
			return nil, fmt.Errorf("no check %q", name)
		}
	}
	wanted := slices.Clone(d.Only)
	for _, c := range slices.Backward(all) { // what is needed comes before
		if slices.Contains(wanted, c.Name) {
			wanted = append(wanted, c.dependsOn...)
		}
	}
	return slices.DeleteFunc(all, func(c Check) bool {
		return slices.Contains(d.Skip, c.Name) || len(d.Only) > 0 && !slices.Contains(wanted, c.Name)
	}), nil
}

// execute makes one check, unless what it needs is missing.
func (c Check) execute(ctx context.Context, env *checkEnv, earlierResults []Result) []Result {
	results := c.checkPrerequisites(earlierResults)
	if results == nil {
		results = c.runWithTimeout(ctx, env)
	}
	for i := range results {
		results[i].Check, results[i].Area = c.Name, c.Area
		if results[i].Remedy == "" && (results[i].Status == Problem || results[i].Status == Warning) {
			results[i].Remedy = c.Remedy
		}
	}
	return results
}

const msgNeedsRoot = "only root can check this"

// checkPrerequisites says which check has to succeed first, nil when none has.
func (c Check) checkPrerequisites(earlierResults []Result) []Result {
	if c.needsRoot && os.Geteuid() != 0 {
		return notApplicable(msgNeedsRoot)
	}
	for _, dependency := range c.dependsOn {
		succeeded := slices.ContainsFunc(earlierResults, func(r Result) bool { return r.Check == dependency && (r.Status == OK || r.Status == Warning) })
		if !succeeded {
			return notApplicable("not checked: %s has to succeed first", dependency)
		}
	}
	return nil
}

// runWithTimeout runs a check with a timeout. A check that hangs or panics is a problem, and the others go
// on.
func (c Check) runWithTimeout(ctx context.Context, env *checkEnv) []Result {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	done := make(chan []Result, 1)
	go func() {
		defer func() {
			if cause := recover(); cause != nil {
				done <- problemResult("", "report this bug with the output of omen-agent version", "the check crashed: %v", cause)
			}
		}()
		done <- c.run(ctx, env)
	}()
	select {
	case results := <-done:
		return results
	case <-time.After(checkTimeout + checkGracePeriod):
		return problemResult("", "", "no answer within %s", checkTimeout)
	}
}

func newResult(status Status, subject, hint, format string, args ...any) []Result {
	return []Result{{Status: status, About: subject, Remedy: hint, Seen: fmt.Sprintf(format, args...)}}
}

func okResult(subject, format string, args ...any) []Result {
	return newResult(OK, subject, "", format, args...)
}

func warningResult(subject, hint, format string, args ...any) []Result {
	return newResult(Warning, subject, hint, format, args...)
}

func problemResult(subject, hint, format string, args ...any) []Result {
	return newResult(Problem, subject, hint, format, args...)
}

func notApplicable(format string, args ...any) []Result {
	return newResult(NotApplicable, "", "", format, args...)
}

// errorResultFor is a problem with the text and the remedy of an error. That only root may read
// something is not a problem of the host.
func (env *checkEnv) errorResultFor(subject string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", msgNeedsRoot, err)
	}
	return problemResult(subject, env.Hint(err), "%v", err)
}

// unreadableResult is the result of a check that cannot tell whether all is well, because it could not read
// a file or directory.
func unreadableResult(subject string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", msgNeedsRoot, err)
	}
	return warningResult(subject, "make it readable, or check it by hand", "not checked: %v", err)
}

// okUnlessError returns the problem of an error, or else that all is well.
func (env *checkEnv) okUnlessError(subject string, err error, okMessage string) []Result {
	if err != nil {
		return env.errorResultFor(subject, err)
	}
	return okResult(subject, "%s", okMessage)
}

// collectResults returns the results of all elements.
func collectResults[T any](items []T, check func(T) []Result) (results []Result) {
	for _, item := range items {
		results = append(results, check(item)...)
	}
	return results
}

// resultsOr returns the results, or the others if there are none.
func resultsOr(results, fallback []Result) []Result {
	if len(results) == 0 {
		return fallback
	}
	return results
}

// checkEach is collect for a check that is not applicable without a result.
func checkEach[T any](items []T, emptyMessage string, check func(T) []Result) []Result {
	return resultsOr(collectResults(items, check), notApplicable("%s", emptyMessage))
}
