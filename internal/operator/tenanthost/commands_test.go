// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

type omenFunc func(input []byte) ([]byte, error)

func (f omenFunc) RunOmen(_ context.Context, _ fleet.Host, input []byte, _ ...string) ([]byte, error) {
	return f(input)
}

func TestCommandUsesSSHOnlyForTenantOnAnotherHost(t *testing.T) {
	for hosts, wantsSSH := range map[string]bool{remoteTenant: true, remoteTenant + localTenant: false, remoteTenant + "ssh = false\n": false, "": false} {
		usesSSH := false
		c := Commands{Fleet: newPolicies(t, hosts, nil).Fleet, Runner: omenFunc(func(input []byte) ([]byte, error) {
			usesSSH = true
			var output bytes.Buffer
			err := Serve(t.Context(), bytes.NewReader(input), &output)
			return output.Bytes(), err
		})}
		_, err := c.Allow(t.Context(), "not a name", runtimepolicy.Rules{})
		if usesSSH != wantsSSH || !strings.Contains(err.Error(), "not a policy name") || errhint.Of(err) == "" {
			t.Errorf("%q: uses SSH: %t, error: %v", hosts, usesSSH, err)
		}
	}
}

func TestKeylimeVariableKeepsCommandOnThisMachine(t *testing.T) {
	for _, variable := range []string{"KEYLIME_DIR", "KEYLIME_TENANT_TLS_DIR"} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, t.TempDir())
			c := Commands{Fleet: newPolicies(t, remoteTenant, nil).Fleet, Runner: omenFunc(func([]byte) ([]byte, error) {
				return nil, errors.New("used SSH")
			})}
			if _, err := c.Allow(t.Context(), "not a name", runtimepolicy.Rules{}); !strings.Contains(err.Error(), "not a policy name") {
				t.Error(err)
			}
		})
	}
}

func TestUnexpectedResponseIsNoSuccess(t *testing.T) {
	for output, want := range map[string]string{
		"":               "server needs the package omen",
		"{}":             "has printed",
		"Welcome":        "has printed",
		`{"report": {}}`: "has printed",
		`{"failure": {"message": "missing", "no_policy": true}}`: "on server: missing",
	} {
		c := Commands{Fleet: newPolicies(t, remoteTenant, nil).Fleet, Runner: omenFunc(func([]byte) ([]byte, error) {
			if output == "" {
				return nil, errors.New("unexpected argument serve")
			}
			return []byte(output), nil
		})}
		_, err := c.Allow(t.Context(), "base", runtimepolicy.Rules{})
		isNoPolicy := errors.Is(err, keylimetenant.ErrNoPolicy)
		if err == nil || !strings.Contains(err.Error()+errhint.Of(err), want) || isNoPolicy != strings.Contains(output, "no_policy") {
			t.Errorf("%s: got %v", output, err)
		}
	}
}

func TestLongReportIsShortenedAndPartial(t *testing.T) {
	report := &runtimepolicy.Report{Missing: slices.Repeat([]allowlist.Missing{{Name: strings.Repeat("\x01", 4096)}}, 100)}
	shorten(report)
	if size := len(must.Get(json.Marshal(report))(t)); size > 1<<20 || !report.Partial || len(report.Missing) == 0 {
		t.Errorf("%d entries in %d bytes, partial: %t", len(report.Missing), size, report.Partial)
	}
}
