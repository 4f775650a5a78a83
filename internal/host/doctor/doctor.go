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

	"funlab.casa/omen/internal/system/service"
)

// Status is the outcome of a check.
type Status string

// The possible outcomes of a check.
const (
	OK            Status = "ok"
	Warning       Status = "warning"        // renewals work, but are less secure or will soon fail
	Problem       Status = "problem"        // causes a renewal or a service to fail
	NotApplicable Status = "not applicable" // nothing to check, or the check cannot run
)

// Area is the stage of a renewal that a check covers. It determines the exit code of omen-agent
// doctor.
type Area string

// The areas, in the order in which a renewal passes through them.
const (
	AreaConfiguration Area = "configuration"
	AreaTPM           Area = "tpm"
	AreaServer        Area = "server" // connectivity to OpenBao
	AreaLogin         Area = "login"
	AreaIssuing       Area = "issuing"
	AreaInstall       Area = "install"
	AreaService       Area = "service"
)

// Result is a single finding. A check may return several results.
type Result struct {
	Check   string `json:"check"`
	Area    Area   `json:"area"`
	Subject string `json:"about,omitempty"` // the address, certificate or file that the result is about
	Status  Status `json:"status"`
	Message string `json:"seen"`
	Hint    string `json:"remedy,omitempty"`

	isRestriction bool // whether the result reports that OpenBao restricts this host
}

func (r Result) needsAttention() bool { return r.Status == Problem || r.Status == Warning }

// Check is a named diagnostic that Doctor can run.
type Check struct {
	Name        string `json:"name"`
	Area        Area   `json:"area"`
	Description string `json:"asks"`   // shown by "doctor --list"
	Hint        string `json:"remedy"` // default for results that have no hint of their own

	dependsOn   []string // names of the checks that must succeed first
	needsRoot   bool     // skip the check unless running as root
	onlyIfNamed bool     // leave the check out unless Doctor.Only names it
	run         func(context.Context, *checkEnv) []Result
}

// checkTimeout limits each check. It allows for a request to a slow OpenBao. It also exceeds the
// timeout of a TPM command, so that a check can report which component is not responding.
// checkGracePeriod is the additional time given to a check that ignores the cancellation of its
// context.
const (
	checkTimeout     = 6 * time.Minute
	checkGracePeriod = 5 * time.Second
)

// Checks returns all checks, in the order in which they run.
func Checks() []Check {
	return slices.Concat(configurationChecks(), tpmChecks(), keyChecks(), serverChecks(), loginChecks(), pkiChecks(),
		certificateChecks(), keylimeChecks(), systemChecks(), agentUnitChecks(), sideServiceChecks(), alarmChecks(), conflictChecks(),
		keylimeAgentChecks(), imaChecks(), strayChecks(), serviceChecks(), otherAlarmsChecks())
}

// Doctor holds the options for diagnosing a host.
type Doctor struct {
	ConfigPath string             // path of agent.toml
	Root       string             // directory to treat as the file system root; "" means "/"
	Only       []string           // checks to run, plus their dependencies; nil means the default checks
	Skip       []string           // checks to leave out
	Hint       func(error) string // returns the hint for an error; defaults to errhint.Of
	Log        *slog.Logger       // nil disables logging

	// unitStates queries systemd. It defaults to service.States, and tests replace it.
	unitStates func(ctx context.Context, names []string) ([]service.State, error)
}

// Examine runs the selected checks and returns their results. It returns an error only if Only or
// Skip names an unknown check.
func (d Doctor) Examine(ctx context.Context) ([]Result, error) {
	checks, err := d.selectChecks()
	if err != nil {
		return nil, err
	}
	env := d.newCheckEnv()
	defer env.close()
	var results []Result
	for _, c := range checks {
		found := c.execute(ctx, env, results)
		if slices.ContainsFunc(found, Result.needsAttention) {
			env.failedChecks = append(env.failedChecks, c.Name)
		}
		results = append(results, found...)
	}
	env.dropHintsOfConsequences(results)
	return results, nil
}

// selectChecks returns the checks in d.Only and their dependencies, or the default checks if
// d.Only is empty. It omits the checks in d.Skip.
func (d Doctor) selectChecks() ([]Check, error) {
	all := Checks()
	for _, name := range slices.Concat(d.Only, d.Skip) {
		if !slices.ContainsFunc(all, func(c Check) bool { return c.Name == name }) {
			return nil, fmt.Errorf("unknown check %q", name)
		}
	}
	wanted := slices.Clone(d.Only)
	// Dependencies precede their dependents, so one backward pass finds all indirect dependencies.
	for _, c := range slices.Backward(all) {
		if slices.Contains(wanted, c.Name) {
			wanted = append(wanted, c.dependsOn...)
		}
	}
	return slices.DeleteFunc(all, func(c Check) bool {
		runsByDefault := len(d.Only) == 0 && !c.onlyIfNamed
		isWanted := runsByDefault || slices.Contains(wanted, c.Name)
		return !isWanted || slices.Contains(d.Skip, c.Name)
	}), nil
}

// execute runs the check if its prerequisites are met. It fills in the check's name, area and
// default hint in each result.
func (c Check) execute(ctx context.Context, env *checkEnv, earlierResults []Result) []Result {
	results := c.checkPrerequisites(earlierResults)
	if results == nil {
		results = c.runWithTimeout(ctx, env)
	}
	for i := range results {
		results[i].Check = c.Name
		results[i].Area = c.Area
		if results[i].Hint == "" && results[i].needsAttention() {
			results[i].Hint = c.Hint
		}
	}
	return results
}

const msgNeedsRoot = "only root can check this"

// checkPrerequisites returns a NotApplicable result if the check needs root privileges that the
// process lacks, or if a dependency has not succeeded. It returns nil if the check can run.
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

// runWithTimeout runs the check in its own goroutine. It reports a hang or a panic as a problem, so
// that the remaining checks still run.
func (c Check) runWithTimeout(ctx context.Context, env *checkEnv) []Result {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	done := make(chan []Result, 1)
	go func() {
		defer func() {
			if cause := recover(); cause != nil {
				done <- problemResult("", `report this bug, and include the output of "omen-agent version"`, "the check crashed: %v", cause)
			}
		}()
		done <- c.run(ctx, env)
	}()
	select {
	case results := <-done:
		return results
	case <-time.After(checkTimeout + checkGracePeriod):
		return problemResult("", "", "the check did not finish within %s", checkTimeout)
	}
}

func newResult(status Status, subject, hint, format string, args ...any) []Result {
	return []Result{{Status: status, Subject: subject, Hint: hint, Message: fmt.Sprintf(format, args...)}}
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

// errorResultFor returns a problem with the message and hint of err. If the process is not root, a
// permission error is reported as NotApplicable, because it does not indicate a problem with the
// host.
func (env *checkEnv) errorResultFor(subject string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", msgNeedsRoot, err)
	}
	return problemResult(subject, env.Hint(err), "%v", err)
}

// unreadableResult returns the result for a check that is inconclusive because it could not read a
// file or directory.
func unreadableResult(subject string, err error) []Result {
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0 {
		return notApplicable("%s: %v", msgNeedsRoot, err)
	}
	return warningResult(subject, "make it readable, or check it by hand", "not checked: %v", err)
}

// okUnlessError returns the result for err, or an OK result with okMessage if err is nil.
func (env *checkEnv) okUnlessError(subject string, err error, okMessage string) []Result {
	if err != nil {
		return env.errorResultFor(subject, err)
	}
	return okResult(subject, "%s", okMessage)
}

// collectResults runs check on each item and concatenates the results.
func collectResults[T any](items []T, check func(T) []Result) (results []Result) {
	for _, item := range items {
		results = append(results, check(item)...)
	}
	return results
}

// resultsOr returns results, or fallback if results is empty.
func resultsOr(results, fallback []Result) []Result {
	if len(results) == 0 {
		return fallback
	}
	return results
}

// checkEach is like collectResults, but returns a NotApplicable result with emptyMessage if there
// are no results.
func checkEach[T any](items []T, emptyMessage string, check func(T) []Result) []Result {
	return resultsOr(collectResults(items, check), notApplicable("%s", emptyMessage))
}
