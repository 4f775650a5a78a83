// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/base64"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	shim      = `\EFI\debian\shimx64.efi`
	otherShim = `\EFI\BOOT\BOOTX64.EFI`
)

// apiExamplesPath is the source of the examples in docs/auth-method-api.md, which package plugin
// generates.
const apiExamplesPath = "../../plugin/testdata/examples.md"

// apiDoc runs the examples of the API reference. Its setUp methods create the objects that each
// example refers to.
type apiDoc struct {
	*docRunner
	spire *fakeHost
}

// checkAPIExamples runs the examples of the API reference on a fresh mount.
func checkAPIExamples(t *testing.T, s *testServer) {
	s.delete("sys/" + mountPath) // left over from the previous document
	s.write("sys/"+mountPath, map[string]any{"type": "tpm"})
	p := &apiDoc{docRunner: s.newRunner(t), spire: s.newHost(shim)}
	p.useHost(p.spire)
	p.setup = map[string]func(){
		"host/:name": func() {
			p.useHost(p.spire)
			p.enrolHost("old")
		},
		"host/:name/replace":      p.setUpReplace,
		"inventory":               p.setUpInventory,
		"tombstone/:name":         p.setUpTombstone,
		"ticket":                  p.setUpTicket,
		"ticket/:ticket_id":       p.setUpTicket,
		"pending/:tpm_id":         p.setUpPending,
		"pending/:tpm_id/approve": p.setUpPending,
		"pending/:tpm_id/deny":    p.setUpPending,
		"approval/:host":          p.setUpApproval,
		"baseline/:name":          func() { p.useHost(p.spire) },
		"baseline/:name/promote":  p.setUpPromote,
		"verdict/:host":           p.setUpVerdict,
		"join-document":           p.setUpJoinDocument,
		"join-document/:sha256":   p.setUpJoinDocument,
		"join/:sha256":            p.setUpJoinDocument,
		"fleet":                   p.setUpJoinDocument,
		"statistics":              p.setUpStatistics,
		"challenge":               p.setUpChallenge,
		"login":                   p.setUpLogin,
	}
	p.runDoc(t, apiExamplesPath)
}

// useHost sets the shell variables TPM_ID and PCR_DIGEST to the values of a host.
func (p *apiDoc) useHost(m *fakeHost) {
	setEnv(p.docRunner, map[string]string{"TPM_ID": m.id, "PCR_DIGEST": m.pcrDigest()})
}

func (p *apiDoc) enrolHost(name string) *fakeHost {
	m := p.newHost(shim)
	p.removeHosts(name)
	p.write(mountPath+"/host/"+name, map[string]any{"tpm_ids": m.id, "roles": "keylime"})
	return m
}

func (p *apiDoc) setUpReplace() {
	p.enrolHost("auth")
	setEnv(p.docRunner, map[string]string{"NEW_TPM_ID": p.newHost(shim).id})
}

func (p *apiDoc) setUpInventory() {
	p.useHost(p.newHost(shim))
	setEnv(p.docRunner, map[string]string{"NEW_TPM_ID": p.newHost(shim).id})
}

func (p *apiDoc) setUpTombstone() {
	m := p.enrolHost("old")
	m.login("keylime")
	p.delete(mountPath + "/host/old")
	p.useHost(m)
}

func (p *apiDoc) setUpTicket() {
	p.write(mountPath+"/role/edge", map[string]any{"way_in": "ticket", "pcrs": pcrSelection.PCRs})
	p.deleteAll("ticket")
	p.useHost(p.newHost(shim))
	wrapped := p.issueTicket(map[string]any{"role": "edge", "host": "web3", "tpm_id": p.shell.env["TPM_ID"]})
	ticket, err := p.admin.Logical().UnwrapWithContext(p.t.Context(), wrapped)
	must.OK(p.t, err)
	setEnv(p.docRunner, map[string]string{
		"TICKET_ID":      ticket.Data["ticket_id"].(string),
		"WRAPPING_TOKEN": p.issueTicket(map[string]any{"role": "edge", "host": "web3", "any_tpm": true}),
	})
	if p.section == "ticket" {
		return
	}
	// This section must list only the ticket in TICKET_ID, so delete the second ticket.
	other, err := p.admin.Logical().UnwrapWithContext(p.t.Context(), p.shell.env["WRAPPING_TOKEN"])
	must.OK(p.t, err)
	p.delete(mountPath + "/ticket/" + other.Data["ticket_id"].(string))
}

// issueTicket creates a ticket and returns its wrapping token.
func (s *testServer) issueTicket(data map[string]any) string {
	s.t.Helper()
	wrapping, err := s.admin.Clone()
	must.OK(s.t, err)
	wrapping.SetToken(s.admin.Token())
	wrapping.SetWrappingLookupFunc(func(string, string) string { return "10m" })
	secret, err := wrapping.Logical().WriteWithContext(s.t.Context(), mountPath+"/ticket", data)
	must.OK(s.t, err)
	return secret.WrapInfo.Token
}

func (p *apiDoc) setUpPending() {
	p.write(mountPath+"/role/guests", map[string]any{"way_in": "pending", "pcrs": pcrSelection.PCRs})
	p.removeHosts("guest1")
	p.clearPending()
	m := p.newHost(shim)
	m.wantRejected("guests", attest.RulePending)
	p.useHost(m)
}

// setUpApproval sets CODE to the approval code of a TPM that has not contacted OpenBao yet.
func (p *apiDoc) setUpApproval() {
	p.write(mountPath+"/role/guests", map[string]any{"way_in": "pending", "pcrs": pcrSelection.PCRs})
	p.removeHosts("web5")
	setEnv(p.docRunner, map[string]string{"CODE": attest.TPMID(p.newHost(shim).id).Code().String()})
}

func (s *testServer) clearPending() {
	s.t.Helper()
	list, err := s.admin.Logical().ListWithContext(s.t.Context(), mountPath+"/pending")
	must.OK(s.t, err)
	if list == nil {
		return
	}
	for _, id := range list.Data["keys"].([]any) {
		s.write(mountPath+"/pending/"+id.(string)+"/deny", nil)
	}
	s.deleteAll("tombstone")
}

// setUpPromote logs spire in, and sets STATE_ID to its boot state.
func (p *apiDoc) setUpPromote() {
	p.spire.login("keylime")
	setEnv(p.docRunner, map[string]string{"STATE_ID": p.bootStateID("spire", "keylime")})
}

func (s *testServer) bootStateID(host, role string) string {
	s.t.Helper()
	roles := s.read(mountPath + "/verdict/" + host)["roles"].(map[string]any)
	return roles[role].(map[string]any)["state_id"].(string)
}

// setUpVerdict logs spire in with a boot loader that neither its host record nor the baselines
// accept.
func (p *apiDoc) setUpVerdict() {
	p.write(mountPath+"/baseline/fleet", map[string]any{"pcr_digests": ""})
	p.write(mountPath+"/host/spire", map[string]any{"pcr_digests": ""})
	if p.spire.pcrDigest() == p.shell.env["PCR_DIGEST"] {
		p.spire.boot(otherShim)
	}
	p.spire.login("keylime")
}

// setUpJoinDocument stores the example join document, and sets JOIN_SHA256 to its digest.
func (p *apiDoc) setUpJoinDocument() {
	const text = `{"version": 1, "addresses": ["https://spire.funlab.casa:8200"], "role": "keylime"}`
	p.shell.write(p.t, "join.json", text)
	stored := p.write(mountPath+"/join-document", map[string]any{"document": text})
	setEnv(p.docRunner, map[string]string{"JOIN_SHA256": stored.Data["sha256"].(string)})
}

// setUpStatistics resets the counters by reloading the plugin. It then causes one successful login
// and two different rejections.
func (p *apiDoc) setUpStatistics() {
	p.write("sys/plugins/reload/backend", map[string]any{"mounts": mountPath})
	p.spire.login("keylime")
	p.newHost(shim).wantRejected("keylime", attest.RuleHostUnknown)
	savedCounters := p.spire.Counters
	p.spire.Counters.Reset = 1
	p.spire.wantRejected("keylime", attest.RuleClone)
	p.spire.Counters = savedCounters
}

// setUpChallenge sets the fields of a challenge request for a new host, whose AK is not pinned.
func (p *apiDoc) setUpChallenge() {
	m := p.newHost(shim)
	request, err := m.Request("keylime")
	must.OK(p.t, err)
	setEnv(p.docRunner, map[string]string{"EK_CERTIFICATE": base64Encode(request.EKCertificate), "AK_PUBLIC": base64Encode(request.AKPublic)})
}

// setUpLogin requests a challenge for spire, and sets the fields of the matching login request.
func (p *apiDoc) setUpLogin() {
	c, err := p.spire.Challenge(p.t.Context(), p.mount, "keylime")
	must.OK(p.t, err)
	key, err := attacker.NewKey(nil)
	must.OK(p.t, err)
	m, err := p.spire.Answer(c, attacker.Login{Role: "keylime", Audience: p.audience(), Keys: [][]byte{key.SPKI}})
	must.OK(p.t, err)
	setEnv(p.docRunner, map[string]string{
		"CHALLENGE": base64Encode(m.Challenge), "AUDIENCE": m.Audience, "QUOTE": base64Encode(m.Quote), "SIGNATURE": base64Encode(m.Signature),
		"EVENT_LOG_HASH": base64Encode(m.EventLogHash), "KEY": base64Encode(key.SPKI),
	})
}

func base64Encode(b []byte) string { return base64.StdEncoding.EncodeToString(b) }
