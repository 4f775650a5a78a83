// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A fault describes one way to break an object that renewals depend on.
type fault struct {
	name        string
	wantMention string // text that "omen status" must print if renewals fail

	// inject breaks the object. It returns false if OpenBao does not allow that.
	inject func(*testEnv) bool
	// undo repairs the fault if the hint describes a manual step instead of a command. It may be
	// nil.
	undo func(*testEnv)

	needsRestart bool // the fault takes effect only after OpenBao restarts
	wantWarning  bool // renewals still work, but "omen status" must warn

	// whyUnpredictable, if set, explains why "omen status" cannot detect the fault before the host
	// has tried to renew.
	whyUnpredictable string
}

// outcome is the result of verifyDiagnosis.
type outcome struct {
	renewalFailed bool
	needsReset    bool // whether commands from hints changed the environment
}

// verifyDiagnosis compares "omen status" with the result of a real renewal. The caller must have injected f.
// It runs "omen status" both before and after the renewal, because a failed renewal leaves
// traces that make the diagnosis easier.
func (e *testEnv) verifyDiagnosis(f fault) outcome {
	t := e.t
	before := e.status()
	if f.needsRestart {
		e.restartOpenBao()
	}
	renewErr := e.renew("roots.pem")
	after := e.status()
	e.wantHostViewAgrees(after)
	e.wantDoctorAgrees(after)
	e.wantHintedCommandsAgree(after)

	switch {
	case renewErr != nil:
		if f.whyUnpredictable == "" {
			e.wantReported("before the failed renewal", before, f.wantMention, renewErr)
		}
		e.wantReported("after the failed renewal", after, f.wantMention, renewErr)
	case f.wantWarning:
		e.wantReported("although it must warn", after, f.wantMention, nil)
		fallthrough
	default:
		for _, got := range []statusResult{before, after} {
			if got.code != 0 && got.code != 10 || slices.ContainsFunc(got.Findings, isProblem) {
				t.Errorf("the renewal works, but omen status reports a problem:\n%s", got.output)
			}
		}
	}
	if after.code == 0 {
		return outcome{renewalFailed: renewErr != nil}
	}
	if !e.followHints(f, after) {
		return outcome{renewalFailed: renewErr != nil, needsReset: true}
	}
	e.mustRun("omen ca --pem >current-roots.pem")
	if err := e.renew("current-roots.pem"); err != nil {
		t.Errorf("omen status exits with 0 after its hints were followed, but: %v", err)
	}
	return outcome{renewalFailed: renewErr != nil, needsReset: true}
}

func isProblem(f *health.Finding) bool { return f.Level == health.Problem }

func (e *testEnv) wantReported(when string, got statusResult, mention string, renewErr error) {
	e.t.Helper()
	if got.code == 0 || !strings.Contains(got.output, mention) {
		e.t.Errorf("omen status does not report %q %s:\n%s\nthe renewal: %v", mention, when, got.output, renewErr)
	}
}

// renew returns an error unless the host renews its certificate and fetches its secret, and nginx
// serves a valid certificate for each name. rootsFile is the file in the operator's home directory
// with the roots to trust.
func (e *testEnv) renew(rootsFile string) error {
	e.t.Helper()
	previous := e.runOnWeb("cat /etc/nginx/omen/nginx.pem").Stdout
	renewErr := e.exitError(e.runOnWeb("omen-agent renew"))
	secretErr := e.exitError(e.runOnWeb("omen-agent secrets && test -s /run/omen-agent/secrets/app/password"))
	if err := errors.Join(renewErr, secretErr); err != nil {
		return err
	}
	text, err := e.network.Bao.Host.ReadFile(testnet.OperatorHome + "/" + rootsFile)
	must.OK(e.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	for _, name := range []string{"web.example.test", "www.example.test"} {
		dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: name, MinVersion: tls.VersionTLS12}}
		conn, err := dialer.DialContext(e.t.Context(), "tcp", webIP+":443")
		if err != nil {
			return fmt.Errorf("handshake with %s: %w", name, err)
		}
		must.OK(e.t, conn.Close())
	}
	if e.runOnWeb("cat /etc/nginx/omen/nginx.pem").Stdout == previous {
		return errors.New("the certificate was not replaced")
	}
	return nil
}

// followHints repeatedly follows the first hint that "omen status" prints, until "omen status"
// exits with 0. It returns false if a hint leaves the repair to the operator, and f has no undo.
func (e *testEnv) followHints(f fault, got statusResult) (isRepaired bool) {
	e.t.Helper()
	var history []string
	undone := false
	for range 8 {
		if got.code == 0 {
			return true
		}
		first := &health.Finding{Message: got.output}
		if index := slices.IndexFunc(got.Findings, func(f *health.Finding) bool { return f.Hint != planner.RestoreWarning }); index >= 0 {
			first = got.Findings[index]
		}
		var err error
		switch {
		case first.OnHost:
			e.waitForNextSecond()
			err = e.exitError(e.runOnWeb(first.Command))
		case commandName(first.Command) == "omen renew":
			e.waitForNextSecond()
			err = e.exitError(e.run(first.Command))
		case first.Command != "":
			err = e.exitError(e.run(first.Command))
		}
		// A recreated join document lacks unused listener CAs. The error says how to drop them.
		if flag := regexp.MustCompile(`--trust-root \w+`).FindString(fmt.Sprint(err)); flag != "" && strings.Contains(err.Error(), "lacks the newer listener CA") {
			err = e.exitError(e.run("omen apply " + flag))
		}
		history = append(history, fmt.Sprintf("%s\n  %s: %v", first.Message, first.Command, err))
		e.executedHints[commandName(first.Command)] = true
		// Some commands only show the cause, which the operator must then fix manually.
		runsOnHost := first.OnHost || commandName(first.Command) == "omen renew"
		onlyDiagnoses := first.Command == "omen-agent status" || err != nil && runsOnHost
		repair := repairInHintPattern.FindString(first.Hint)
		switch {
		case !onlyDiagnoses && !readOnlyPattern.MatchString(first.Command):
		case repair != "":
			e.mustRun(repair)
		case f.undo == nil && first.Hint != "" && err == nil:
			return false
		case f.undo != nil && !undone:
			f.undo(e)
			undone = true
			if onlyDiagnoses {
				e.runOnWeb("omen-agent renew")
			}
		}
		if strings.Contains(first.Hint, "clears at the host's next login") {
			// Renew now instead of waiting for the host's next scheduled renewal.
			e.runOnWeb("omen-agent renew")
		}
		got = e.status()
	}
	e.t.Fatalf("the hints do not work:\n%s", strings.Join(slices.Compact(history), "\n"))
	return false
}

var (
	readOnlyPattern     = regexp.MustCompile(`^$|^(bao|omen hosts?|omen ca)\b`)
	repairInHintPattern = regexp.MustCompile(`(?m)(omen enable|omen unban|bao write|bao patch) [^"\n]*$`)
)

// commandName returns the first two words of a command.
func commandName(command string) string {
	words := strings.Fields(command)
	return strings.Join(words[:min(2, len(words))], " ")
}

// verifyAllFaults injects and verifies each fault, and returns how many of them broke the renewal.
func (e *testEnv) verifyAllFaults(faults []fault) (failedRenewals int) {
	for _, f := range faults {
		if !isSelected(f.name) || !f.inject(e) {
			continue
		}
		var result outcome
		passed := e.t.Run(f.name, func(t *testing.T) { result = e.forSubtest(t).verifyDiagnosis(f) })
		if result.renewalFailed {
			failedRenewals++
		}
		// Try to undo the fault first, because that is much faster than a reset.
		if f.undo != nil && passed && !result.needsReset {
			f.undo(e)
			if e.becomesHealthy() {
				continue
			}
		}
		e.reset()
	}
	return failedRenewals
}

var faultFilter = flag.String("faults", "", "inject only the faults whose names match this regular expression")

func isSelected(name string) bool { return regexp.MustCompile(*faultFilter).MatchString(name) }
