// SPDX-License-Identifier: Apache-2.0

package authdocs

import (
	"encoding/base64"
	"encoding/json"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	shimPath      = `\EFI\debian\shimx64.efi`
	otherShimPath = `\EFI\BOOT\BOOTX64.EFI`
)

// apiExamplesPath is the file from which package plugin generates the examples in
// docs/plugin/api.md.
const apiExamplesPath = "../../plugin/testdata/examples.md"

// apiDoc runs the examples of the API reference. Its setUp methods create the objects that each
// example refers to.
type apiDoc struct {
	*docRunner
	node1 *fakeHost
}

// checkAPIExamples runs the examples of the API reference on a fresh mount.
func checkAPIExamples(t *testing.T, s *testServer) {
	s.delete("sys/" + mountPath) // remove the mount that the previous document used
	s.write("sys/"+mountPath, map[string]any{"type": "tpm"})
	d := &apiDoc{docRunner: s.newRunner(t), node1: s.newHost(shimPath)}
	d.useHost(d.node1)
	d.setup = map[string]func(){
		"host/:name": func() {
			d.useHost(d.node1)
			d.enrolHost("old")
		},
		"host/:name/replace":      d.setUpReplace,
		"inventory":               d.setUpInventory,
		"tombstone/:name":         d.setUpTombstone,
		"ticket":                  d.setUpTicket,
		"ticket/:ticket_id":       d.setUpTicket,
		"pending/:tpm_id":         d.setUpPending,
		"pending/:tpm_id/approve": d.setUpPending,
		"pending/:tpm_id/deny":    d.setUpPending,
		"approval/:host":          d.setUpApproval,
		"baseline/:name":          func() { d.useHost(d.node1) },
		"baseline/:name/promote":  d.setUpPromote,
		"verdict/:host":           d.setUpVerdict,
		"join-document":           d.setUpJoinDocument,
		"join-document/:sha256":   d.setUpJoinDocument,
		"join/:sha256":            d.setUpJoinDocument,
		"fleet":                   d.setUpJoinDocument,
		"statistics":              d.setUpStatistics,
		"challenge":               d.setUpChallenge,
		"login":                   d.setUpLogin,
	}
	d.runDoc(t, apiExamplesPath)
}

// useHost sets the shell variables TPM_ID and PCR_DIGEST to the values of a host.
func (d *apiDoc) useHost(h *fakeHost) {
	setEnv(d.docRunner, map[string]string{"TPM_ID": h.id, "PCR_DIGEST": h.pcrDigest()})
}

func (d *apiDoc) enrolHost(name string) *fakeHost {
	h := d.newHost(shimPath)
	d.removeHosts(name)
	d.write(mountPath+"/host/"+name, map[string]any{"tpm_ids": h.id, "roles": "keylime"})
	return h
}

func (d *apiDoc) setUpReplace() {
	d.enrolHost("node2")
	setEnv(d.docRunner, map[string]string{"NEW_TPM_ID": d.newHost(shimPath).id})
}

func (d *apiDoc) setUpInventory() {
	d.useHost(d.newHost(shimPath))
	setEnv(d.docRunner, map[string]string{"NEW_TPM_ID": d.newHost(shimPath).id})
}

func (d *apiDoc) setUpTombstone() {
	h := d.enrolHost("old")
	h.login("keylime")
	d.delete(mountPath + "/host/old")
	d.useHost(h)
}

func (d *apiDoc) setUpTicket() {
	d.write(mountPath+"/role/edge", map[string]any{"way_in": "ticket", "pcrs": pcrSelection.PCRs})
	d.deleteAll("ticket")
	d.useHost(d.newHost(shimPath))
	wrappingToken := d.issueTicket(map[string]any{"role": "edge", "host": "web3", "tpm_id": d.shell.env["TPM_ID"]})
	ticket, err := d.admin.Logical().UnwrapWithContext(d.t.Context(), wrappingToken)
	must.OK(d.t, err)
	setEnv(d.docRunner, map[string]string{
		"TICKET_ID":      ticket.Data["ticket_id"].(string),
		"WRAPPING_TOKEN": d.issueTicket(map[string]any{"role": "edge", "host": "web3", "any_tpm": true}),
	})
	if d.section == "ticket" {
		return
	}
	// This section must list only the ticket in TICKET_ID, so delete the second ticket.
	secondTicket, err := d.admin.Logical().UnwrapWithContext(d.t.Context(), d.shell.env["WRAPPING_TOKEN"])
	must.OK(d.t, err)
	d.delete(mountPath + "/ticket/" + secondTicket.Data["ticket_id"].(string))
}

// issueTicket creates a ticket and returns its wrapping token.
func (s *testServer) issueTicket(data map[string]any) string {
	s.t.Helper()
	wrappingClient, err := s.admin.Clone()
	must.OK(s.t, err)
	wrappingClient.SetToken(s.admin.Token())
	wrappingClient.SetWrappingLookupFunc(func(string, string) string { return "10m" })
	secret, err := wrappingClient.Logical().WriteWithContext(s.t.Context(), mountPath+"/ticket", data)
	must.OK(s.t, err)
	return secret.WrapInfo.Token
}

func (d *apiDoc) setUpPending() {
	d.write(mountPath+"/role/guests", map[string]any{"way_in": "pending", "pcrs": pcrSelection.PCRs})
	d.removeHosts("guest1")
	d.clearPending()
	h := d.newHost(shimPath)
	h.wantRejected("guests", attest.RulePending)
	d.useHost(h)
}

// setUpApproval sets CODE to the approval code of a TPM that has not contacted OpenBao yet.
func (d *apiDoc) setUpApproval() {
	d.write(mountPath+"/role/guests", map[string]any{"way_in": "pending", "pcrs": pcrSelection.PCRs})
	d.removeHosts("web5")
	setEnv(d.docRunner, map[string]string{"CODE": attest.TPMID(d.newHost(shimPath).id).Code().String()})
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

// setUpPromote logs host node1 in, and sets STATE_ID to its boot state.
func (d *apiDoc) setUpPromote() {
	d.node1.login("keylime")
	setEnv(d.docRunner, map[string]string{"STATE_ID": d.bootStateID("node1", "keylime")})
}

func (s *testServer) bootStateID(host, role string) string {
	s.t.Helper()
	roles := s.read(mountPath + "/verdict/" + host)["roles"].(map[string]any)
	return roles[role].(map[string]any)["state_id"].(string)
}

// setUpVerdict logs host node1 in with a boot loader that neither its host record nor the baselines
// accept.
func (d *apiDoc) setUpVerdict() {
	d.write(mountPath+"/baseline/fleet", map[string]any{"pcr_digests": ""})
	d.write(mountPath+"/host/node1", map[string]any{"pcr_digests": ""})
	if d.node1.pcrDigest() == d.shell.env["PCR_DIGEST"] {
		d.node1.boot(otherShimPath)
	}
	d.node1.login("keylime")
}

// setUpJoinDocument stores the example join document, and sets JOIN_SHA256 to its digest.
func (d *apiDoc) setUpJoinDocument() {
	const text = `{"version": 1, "addresses": ["https://bao.example.test:8200"], "role": "keylime"}`
	d.shell.write(d.t, "join.json", text)
	stored := d.write(mountPath+"/join-document", map[string]any{"document": text})
	setEnv(d.docRunner, map[string]string{"JOIN_SHA256": stored.Data["sha256"].(string)})
}

// setUpStatistics resets the counters by reloading the plugin. It then causes one successful login
// and two different rejections. It waits for the next write of the last-seen times, which OpenBao
// triggers once a minute, so that the write cannot coincide with the example.
func (d *apiDoc) setUpStatistics() {
	d.write("sys/plugins/reload/backend", map[string]any{"mounts": mountPath})
	d.node1.login("keylime")
	d.newHost(shimPath).wantRejected("keylime", attest.RuleHostUnknown)
	savedCounters := d.node1.Counters
	d.node1.Counters.Reset = 1
	d.node1.wantRejected("keylime", attest.RuleClone)
	d.node1.Counters = savedCounters
	wait.For(d.t, 3*time.Minute, "a write of the last-seen times", func() bool {
		return d.read(mountPath + "/statistics")["last_seen_writes"] != json.Number("0")
	})
}

// setUpChallenge sets the fields of a challenge request for a new host, whose AK is not pinned.
func (d *apiDoc) setUpChallenge() {
	h := d.newHost(shimPath)
	request, err := h.Request("keylime")
	must.OK(d.t, err)
	setEnv(d.docRunner, map[string]string{"EK_CERTIFICATE": base64Encode(request.EKCertificate), "AK_PUBLIC": base64Encode(request.AKPublic)})
}

// setUpLogin requests a challenge for host node1, and sets the fields of the matching login
// request.
func (d *apiDoc) setUpLogin() {
	c, err := d.node1.Challenge(d.t.Context(), d.mount, "keylime")
	must.OK(d.t, err)
	key, err := attacker.NewKey(nil)
	must.OK(d.t, err)
	login, err := d.node1.Answer(c, attacker.Login{Role: "keylime", Audience: d.audience(), Keys: [][]byte{key.SPKI}})
	must.OK(d.t, err)
	setEnv(d.docRunner, map[string]string{
		"CHALLENGE": base64Encode(login.Challenge), "AUDIENCE": login.Audience, "QUOTE": base64Encode(login.Quote), "SIGNATURE": base64Encode(login.Signature),
		"EVENT_LOG_HASH": base64Encode(login.EventLogHash), "KEY": base64Encode(key.SPKI),
	})
}

func base64Encode(b []byte) string { return base64.StdEncoding.EncodeToString(b) }
