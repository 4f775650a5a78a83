// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testenv"
)

// A fakeTB is a testing.TB that records errors and cleanup functions.
type fakeTB struct {
	testing.TB
	errors   []string
	fatal    string
	cleanups []func()
}

func (tb *fakeTB) Helper()          {}
func (tb *fakeTB) Cleanup(f func()) { tb.cleanups = append(tb.cleanups, f) }
func (tb *fakeTB) Errorf(format string, a ...any) {
	tb.errors = append(tb.errors, fmt.Sprintf(format, a...))
}
func (tb *fakeTB) Fatalf(format string, a ...any) {
	tb.fatal = fmt.Sprintf(format, a...)
	panic(tb)
}

func (tb *fakeTB) runCleanups() {
	for _, v := range slices.Backward(tb.cleanups) {
		v()
	}
}

func leakObject(t *testing.T, device *TPM) {
	t.Helper()
	_, err := tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate)}.Execute(device)
	if err != nil {
		t.Fatal(err)
	}
}

func leakSession(t *testing.T, device *TPM) {
	t.Helper()
	if _, _, err := tpm2.PolicySession(device, tpm2.TPMAlgSHA256, 16); err != nil {
		t.Fatal(err)
	}
}

func TestLeakCheck(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	noLeak := func(*testing.T, *TPM) {}
	reboot := func(t *testing.T, device *TPM) {
		t.Helper()
		if err := device.Reboot(); err != nil {
			t.Fatal(err)
		}
	}
	tests := []struct {
		name       string
		leak       []func(*testing.T, *TPM)
		wantErrors []string
	}{
		{"nothing", []func(*testing.T, *TPM){noLeak}, nil},
		{"object", []func(*testing.T, *TPM){leakObject}, []string{"object 0x80000000"}},
		{"session", []func(*testing.T, *TPM){leakSession}, []string{"session 0x0"}},
		{"both, before a reboot", []func(*testing.T, *TPM){leakObject, leakSession, reboot}, []string{"object 0x80000000", "session 0x0"}},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			fake := &fakeTB{TB: t}
			device := Device(fake, 0)
			for _, leak := range tc.leak {
				leak(t, device)
			}
			fake.runCleanups()
			if len(fake.errors) != len(tc.wantErrors) {
				t.Fatalf("errors: %q", fake.errors)
			}
			for i, want := range tc.wantErrors {
				if !strings.Contains(fake.errors[i], want) {
					t.Errorf("error %q does not say %q", fake.errors[i], want)
				}
			}
		})
	}
}

func TestMissingSwtpmFailsWithInstallHint(t *testing.T) {
	if _, err := findProgram("no-such-program-of-swtpm"); !errors.Is(err, ErrNotInstalled) || !strings.Contains(err.Error(), InstallHint) {
		t.Errorf("error is %v", err)
	}
	fake := &fakeTB{TB: t}
	defer func() {
		if recover() != fake || !strings.Contains(fake.fatal, InstallHint) {
			t.Errorf("fatal error is %q", fake.fatal)
		}
	}()
	fatalOnError(fake, fmt.Errorf("find swtpm: %w", ErrNotInstalled))
}
