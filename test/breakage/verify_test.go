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

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/health"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A fault is one way to break one object.
type fault struct {
	name    string
	mention string // how omen status must name the object if renewals fail

	// inject breaks the object. It returns false if OpenBao does not allow that.
	inject func(*site) bool
	// undo is what an operator does for a remedy that has no command. It may be nil.
	undo func(*site)

	restart bool // the fault only shows after OpenBao has restarted
	warns   bool // renewals still work, but omen status must warn

	// unpredictable says why omen status cannot know of the fault until the host has tried to renew.
	unpredictable string
}

// outcome is what verify has seen.
type outcome struct {
	breaks  bool // the renewal failed
	changed bool // remedies were applied, so the site needs a reset
}

// verify checks omen status against the truth for a fault that has been injected. It runs status
// both before and after the renewal, because a failed renewal leaves traces that make it easy.
func (s *site) verify(f fault) outcome {
	t := s.t
	before := s.status()
	if f.restart {
		s.restartOpenBao()
	}
	failure := s.renew("roots.pem")
	after := s.status()

	switch {
	case failure != nil:
		if f.unpredictable == "" {
			s.wantNamed("before the failed renewal", before, f.mention, failure)
		}
		s.wantNamed("after the failed renewal", after, f.mention, failure)
	case f.warns:
		s.wantNamed("although it must warn", after, f.mention, nil)
		fallthrough
	default:
		for _, got := range []status{before, after} {
			if got.code != 0 && got.code != 10 || slices.ContainsFunc(got.Findings, isProblem) {
				t.Errorf("the renewal works, but omen status reports a problem:\n%s", got.output)
			}
		}
	}
	if after.code == 0 {
		return outcome{breaks: failure != nil}
	}
	s.applyRemedies(f, after)
	s.sh("omen ca --pem >current-roots.pem")
	if err := s.renew("current-roots.pem"); err != nil {
		t.Errorf("omen status exits with 0 after its remedies, but: %v", err)
	}
	return outcome{breaks: failure != nil, changed: true}
}

func isProblem(f *health.Finding) bool { return f.Level == health.Problem }

func (s *site) wantNamed(when string, got status, mention string, failure error) {
	s.t.Helper()
	if got.code == 0 || !strings.Contains(got.output, mention) {
		s.t.Errorf("omen status does not report %q %s:\n%s\nthe renewal: %v", mention, when, got.output, failure)
	}
}

// renew finds out the truth: the host must renew and fetch its secret, and a client that trusts the
// roots in a file of the operator must get the new certificate for each name.
func (s *site) renew(rootsFile string) error {
	s.t.Helper()
	previous := s.runOnWeb("cat /etc/nginx/omen/nginx.pem").Stdout
	renewErr := s.failure(s.runOnWeb("omen-agent renew"))
	secretErr := s.failure(s.runOnWeb("omen-agent secrets && test -s /run/omen-agent/secrets/app/password"))
	if err := errors.Join(renewErr, secretErr); err != nil {
		return err
	}
	text, err := s.world.Bao.Host.ReadFile(testnet.OperatorHome + "/" + rootsFile)
	must.OK(s.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	for _, name := range []string{"web.example.test", "www.example.test"} {
		dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, ServerName: name, MinVersion: tls.VersionTLS12}}
		conn, err := dialer.DialContext(s.t.Context(), "tcp", webIP+":443")
		if err != nil {
			return fmt.Errorf("handshake with %s: %w", name, err)
		}
		must.OK(s.t, conn.Close())
	}
	if s.runOnWeb("cat /etc/nginx/omen/nginx.pem").Stdout == previous {
		return errors.New("the certificate was not replaced")
	}
	return nil
}

// applyRemedies follows the first remedy that omen status prints, until it exits with 0.
func (s *site) applyRemedies(f fault, got status) {
	s.t.Helper()
	var history []string
	undone := false
	for range 8 {
		if got.code == 0 {
			return
		}
		first := &health.Finding{Message: got.output}
		if at := slices.IndexFunc(got.Findings, func(f *health.Finding) bool { return f.Remedy != fleet.RestoreWarning }); at >= 0 {
			first = got.Findings[at]
		}
		var err error
		switch {
		case first.OnHost:
			s.awaitNextSecond()
			err = s.failure(s.runOnWeb(first.Command))
		case first.Command != "":
			err = s.failure(s.run(strings.ReplaceAll(first.Command, "KEY=VALUE", "password=second")))
		}
		history = append(history, fmt.Sprintf("%s\n  %s: %v", first.Message, first.Command, err))
		s.remedies[commandName(first.Command)] = true
		// Some commands only lead the operator to the cause.
		diagnoses := first.Command == "omen-agent status" || err != nil && first.OnHost
		if (first.Command == "" || diagnoses) && f.undo != nil && !undone {
			f.undo(s)
			undone = true
			if diagnoses {
				s.runOnWeb("omen-agent renew")
			}
		}
		if strings.Contains(first.Remedy, "ends with its next login") || first.Command == "omen ca replace" {
			s.runOnWeb("omen-agent renew") // instead of waiting for the host
		}
		got = s.status()
	}
	s.t.Fatalf("the remedies do not work:\n%s", strings.Join(slices.Compact(history), "\n"))
}

// commandName returns the first two words of a command.
func commandName(command string) string {
	words := strings.Fields(command)
	return strings.Join(words[:min(2, len(words))], " ")
}

// verifyAll injects and verifies each fault, and returns how many of them broke the renewal.
func (s *site) verifyAll(faults []fault) (breaking int) {
	for _, f := range faults {
		if !selected(f.name) || !f.inject(s) {
			continue
		}
		var result outcome
		passed := s.t.Run(f.name, func(t *testing.T) { result = s.in(t).verify(f) })
		if result.breaks {
			breaking++
		}
		if f.undo != nil && passed && !result.changed { // much faster than a reset
			f.undo(s)
			if s.becomesHealthy() {
				continue
			}
		}
		s.reset()
	}
	return breaking
}

var only = flag.String("faults", "", "inject only the faults whose names match this regular expression")

func selected(name string) bool { return regexp.MustCompile(*only).MatchString(name) }
