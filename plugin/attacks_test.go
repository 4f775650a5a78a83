// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

// attackRoles holds the settings of the roles under attack. The enrolled hosts are never allowed to
// use the role "other".
var attackRoles = map[string]map[string]any{
	"other":  {"pcrs": "0"},
	"plain":  {"pcrs": "0,2,4,7"},
	"always": {"pcrs": "0", "pcr_bank": "sha384", "always_activate": true},
	"signed": {"pcrs": "0,2,4"},
	"logged": {"pcrs": "0,1,2,3,4,6,7", "secure_boot": "enforce"},
}

// setUpAttackTarget configures a mount for attacks on one role, and returns the matching
// attacker.Setting. It sends its requests to the mount by calling write.
func setUpAttackTarget(vendor *attacker.Vendor, role string, write func(path string, data map[string]any)) attacker.Setting {
	write("config", map[string]any{"virtual_roots": vendor.PEM(), "audiences": testAudience})
	for _, name := range []string{role, "other"} {
		roleSettings := maps.Clone(attackRoles[name])
		roleSettings["way_in"] = "allow-list"
		roleSettings["ek_classes"] = "virtual,uncertified"
		write("role/"+name, roleSettings)
	}
	hosts := 0
	return attacker.Setting{
		Role: role, OtherRole: "other", Audience: testAudience, Vendor: vendor, EK: attacker.P256, ReadsLog: role == "logged" || role == "signed",
		Enrol: func(_ context.Context, tpm *attacker.TPM) error {
			id, err := tpm.ID()
			hosts++
			write(fmt.Sprintf("host/attacked-%d", hosts), map[string]any{"tpm_ids": string(id), "roles": role})
			return err
		},
	}
}

// serve decodes a JSON request, passes it to the backend, and encodes the result as OpenBao would.
func (m *testMount) serve(ctx context.Context, path string, message []byte) (*attacker.Response, error) {
	data := map[string]any{}
	decoder := json.NewDecoder(bytes.NewReader(message))
	decoder.UseNumber()
	if err := decoder.Decode(&data); err != nil {
		return nil, err
	}
	resp, err := m.backend.HandleRequest(ctx, &logical.Request{
		Operation: logical.UpdateOperation, Path: path, Data: data, Storage: m.storage,
		Connection: &logical.Connection{RemoteAddr: "192.0.2.7"},
	})
	if err != nil {
		codedErr, ok := err.(logical.HTTPCodedError) //nolint:errorlint // the plugin protocol does not unwrap errors
		if !ok || resp != nil {
			return nil, fmt.Errorf("%T together with the response %v: %w", err, resp, err)
		}
		return &attacker.Response{Status: codedErr.Code(), Errors: []string{codedErr.Error()}}, nil
	}
	result := &attacker.Response{Status: 200}
	if resp.Auth != nil {
		result.Auth, err = json.Marshal(map[string]any{"metadata": resp.Auth.Metadata})
	} else {
		result.Data, err = json.Marshal(resp.Data)
	}
	return result, err
}

// attackTarget is a role to attack, and whether the host's AK is already pinned.
type attackTarget struct {
	name, role string
	pinned     bool
}

func (target attackTarget) appliesTo(a attacker.Attack) bool {
	if target.role == "signed" {
		return strings.HasPrefix(a.Name, "signed-boot/")
	}
	return a.Applies(attacker.Setting{OtherRole: "other", Pinned: target.pinned, ReadsLog: target.role == "logged"})
}

// TestAttacks attacks a first login, a later login whose boot is checked, and a signed boot policy.
// Every attack applies to at least one of them. TestAttacksOnOtherRoles covers the other combinations.
func TestAttacks(t *testing.T) {
	testenv.Slow(t)
	targets := []attackTarget{{"first login", "plain", false}, {"boot judged", "logged", true}, {"signed boot", "signed", true}}
	for _, a := range attacker.Attacks() {
		if !slices.ContainsFunc(targets, func(target attackTarget) bool { return target.appliesTo(a) }) {
			t.Errorf("%s applies to no target", a.Name)
		}
	}
	runAttacks(t, targets...)
}

// runAttacks sends every attack from package attacker to the plugin. Each attack must be rejected
// with the expected rule. It must store nothing but the verdict on a signed boot, write no control
// characters to the log, and not lock out the honest host.
func runAttacks(t *testing.T, targets ...attackTarget) {
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	for _, target := range targets {
		t.Run(target.name, func(t *testing.T) {
			for _, a := range attacker.Attacks() {
				if !target.appliesTo(a) {
					continue
				}
				t.Run(a.Name, func(t *testing.T) {
					m := newTestMount(t, testStorages(t)["transactional"], "mount-1")
					setting := setUpAttackTarget(vendor, target.role, func(path string, data map[string]any) { m.write(path, data) })
					setting.Server = attacker.Handler(m.serve)
					setting.Pinned = target.pinned
					setting.EnforceSignedBoot = func(ctx context.Context, tpm *attacker.TPM) error {
						m.write("host/attacked-1/signed-boot", nil)
						must.OK(t, (&attacker.Scenario{Setting: setting}).LoginHonestly(ctx, tpm))
						m.write("host/attacked-1/signed-boot", map[string]any{"accept": m.signedBootID("attacked-1", target.role)})
						return nil
					}
					m.runAttack(t, a, setting)
				})
			}
		})
	}
}

func (m *testMount) runAttack(t *testing.T, a attacker.Attack, setting attacker.Setting) {
	t.Helper()
	scene, err := setting.Open(t.Context())
	must.OK(t, err)
	attempt, err := a.Prepare(t.Context(), scene)
	must.OK(t, err)
	before := m.snapshot()
	resp, err := attempt(t.Context())
	must.OK(t, err)
	must.OK(t, a.CheckResponse(resp, setting.Pinned))
	after := m.snapshot()
	delete(before, verdictPrefix+"attacked-1/signed")
	delete(after, verdictPrefix+"attacked-1/signed")
	if !maps.Equal(before, after) {
		t.Error("the storage has changed")
	}
	must.OK(t, scene.LoginHonestly(t.Context(), scene.Host))
	if bad := m.findUnprintableInLog(); bad != "" {
		t.Errorf("the log has %q", bad)
	}
}

// findUnprintableInLog returns an excerpt of the log around a control or non-ASCII character, or ""
// if the log is clean. A host could use such characters to mislead an operator. The log is JSON, so
// the search looks for escape sequences such as \n, and ignores those whose backslash is itself
// escaped.
func (m *testMount) findUnprintableInLog() string {
	text := strings.ReplaceAll(m.logs.String(), `\\`, "")
	for _, control := range []string{`\u000`, `\u001`, `\n`, `\ufffd`, `\u202e`} {
		if i := strings.Index(text, control); i >= 0 {
			return text[i:min(i+20, len(text))]
		}
	}
	if i := strings.IndexFunc(text, func(r rune) bool { return r != '\n' && (r < ' ' || r > '~') }); i >= 0 {
		return text[i:min(i+20, len(text))]
	}
	return ""
}
