// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/google/go-tpm/tpm2"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

// bootFixture is a mount with a role that checks the boot, and two hosts whose boot events the test
// controls.
type bootFixture struct {
	*testMount
	now                           time.Time
	spireTPM, secondTPM           *attacker.TPM
	spireTemplate, secondTemplate *attacker.TPM // the state of both TPMs before any measurement
}

// monitorAllChecks holds the role settings that put every boot check in monitor mode.
var monitorAllChecks = map[string]any{
	"pcr_values": "monitor", "secure_boot": "monitor", "secure_boot_keys": "monitor", "boot_components": "monitor",
}

func newBootFixture(t *testing.T, roleSettings map[string]any) *bootFixture {
	t.Helper()
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	f := &bootFixture{testMount: newTestMount(t, testStorages(t)["transactional"], "mount-1"), now: time.Now().UTC().Truncate(time.Second)}
	f.backend.wallClock = func() time.Time { return f.now }
	f.write("config", map[string]any{"virtual_roots": vendor.PEM(), "audiences": testAudience})
	f.setRole("boot", roleSettings)
	for name, tpm := range map[string]**attacker.TPM{"spire": &f.spireTemplate, "second": &f.secondTemplate} {
		*tpm, err = attacker.NewTPM(vendor, attacker.P256)
		must.OK(t, err)
		id, err := (*tpm).ID()
		must.OK(t, err)
		f.write("host/"+name, map[string]any{"tpm_ids": string(id), "roles": "boot,other"})
	}
	f.spireTPM = f.spireTemplate.Clone()
	f.secondTPM = f.secondTemplate.Clone()
	f.reboot(defaultBootEvents()...)
	must.OK(t, f.secondTPM.Measure(defaultBootEvents()...))
	return f
}

func (f *bootFixture) setRole(name string, overrides map[string]any) {
	f.t.Helper()
	role := map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,1,2,3,4,5,6,7,8", "baselines": "fleet"}
	maps.Copy(role, overrides)
	f.write("role/"+name, role)
}

// reboot power-cycles the host spire and measures the given events.
func (f *bootFixture) reboot(events ...attacker.Event) {
	f.t.Helper()
	counters := f.spireTPM.Counters
	f.spireTPM = f.spireTemplate.Clone()
	f.spireTPM.Counters = counters
	f.spireTPM.Reset()
	must.OK(f.t, f.spireTPM.Measure(events...))
}

// tryLogin logs in as omen-agent does, sending the PCR values and the event log only if the server
// requests them. The mutations are applied to both attempts.
func (f *bootFixture) tryLogin(tpm *attacker.TPM, role string, mutations ...func(*attacker.Login)) (auth *logical.Auth, logRequested bool, err error) {
	f.t.Helper()
	attempt := func(sendMeasurements bool) (*logical.Auth, error) {
		request, err := tpm.Request(role)
		must.OK(f.t, err)
		c, err := f.challenge(*request)
		must.OK(f.t, err)
		l := attacker.Login{Role: role, Audience: testAudience, Measured: sendMeasurements}
		for _, mutate := range mutations {
			mutate(&l)
		}
		m, err := tpm.Answer(&c, l)
		must.OK(f.t, err)
		return f.login(*m)
	}
	auth, err = attempt(false)
	if ruleOf(err) != attest.RuleEventLogNeeded {
		return auth, false, err
	}
	auth, err = attempt(true)
	return auth, true, err
}

// mustLogin logs in as host spire. It checks the token's boot status, and whether the server
// requested the event log.
func (f *bootFixture) mustLogin(boot string, logRequested bool) {
	f.t.Helper()
	auth, gotLogRequested, err := f.tryLogin(f.spireTPM, "boot")
	must.OK(f.t, err)
	if auth.Metadata["boot"] != boot || gotLogRequested != logRequested {
		f.t.Errorf("boot %s, event log requested: %v; want %s, %v", auth.Metadata["boot"], gotLogRequested, boot, logRequested)
	}
}

// wantLoginRejected checks that a login by host spire is rejected with the given rule, after the
// server has requested the event log.
func (f *bootFixture) wantLoginRejected(want attest.Rule, mutations ...func(*attacker.Login)) {
	f.t.Helper()
	_, logRequested, err := f.tryLogin(f.spireTPM, "boot", mutations...)
	wantRefusal(f.t, err, want)
	if !logRequested {
		f.t.Error("the event log was not requested")
	}
}

// captureBaseline promotes the current boot state of host spire to the baseline "fleet".
func (f *bootFixture) captureBaseline(ttl string) {
	f.t.Helper()
	f.setRole("boot", monitorAllChecks)
	_, _, err := f.tryLogin(f.spireTPM, "boot")
	must.OK(f.t, err)
	f.write("baseline/fleet/promote", map[string]any{
		"host": "spire", "role": "boot", "state_id": f.readVerdict("spire", "boot").StateID, "ttl": ttl,
	})
}

// verdictResponse is one role's entry in the response from the endpoint verdict/:host.
type verdictResponse struct {
	At          string           `json:"at"`
	TPMID       string           `json:"tpm_id"`
	Accepted    bool             `json:"accepted"`
	Until       string           `json:"until"`
	WouldRefuse []string         `json:"would_refuse"`
	Findings    []finding        `json:"findings"`
	State       bootpolicy.State `json:"state"`
	StateID     string           `json:"state_id"`
	Firmware    string           `json:"firmware"`
	MovedAt     string           `json:"moved_at"`
	Moved       []bootpolicy.Move
}

type finding = bootpolicy.Finding

func (m *testMount) readVerdict(host, role string) *verdictResponse {
	m.t.Helper()
	text, err := json.Marshal(m.mustRequest(logical.ReadOperation, "verdict/"+host, nil).Data)
	must.OK(m.t, err)
	// The only non-ASCII character allowed is the ellipsis that the server uses to shorten digests.
	if i := strings.IndexFunc(string(text), func(r rune) bool { return (r < ' ' || r > '~') && r != '…' }); i >= 0 {
		m.t.Errorf("unprintable in verdict: %q", text[i:min(i+20, len(text))])
	}
	all := struct {
		Roles map[string]*verdictResponse `json:"roles"`
	}{}
	must.OK(m.t, json.Unmarshal(text, &all))
	if all.Roles[role] == nil {
		m.t.Fatalf("no verdict about %s and %s: %s", host, role, text)
	}
	return all.Roles[role]
}

// hasCheckFinding reports whether a finding of the given check contains text.
func (v *verdictResponse) hasCheckFinding(check bootpolicy.Check, text string) bool {
	return slices.ContainsFunc(v.Findings, func(f finding) bool { return f.Check == check && strings.Contains(f.Text, text) })
}

// wouldRefuseCount returns the would_refuse counter of a check for the role "boot".
func (m *testMount) wouldRefuseCount(check bootpolicy.Check) uint64 {
	m.t.Helper()
	return m.mustRequest(logical.ReadOperation, "statistics", nil).Data["would_refuse"].(map[string]uint64)["boot/"+string(check)]
}

func ruleOf(err error) attest.Rule {
	var coded logical.HTTPCodedError
	if !errors.As(err, &coded) {
		return ""
	}
	return attest.Rule(strings.TrimPrefix(strings.TrimSuffix(coded.Error(), attest.BannedSuffix), attest.RefusalPrefix))
}

// Vendor GUIDs of UEFI variables, in their in-memory byte order.
const (
	globalVariableGUID = "\x61\xdf\xe4\x8b\xca\x93\xd2\x11\xaa\x0d\x00\xe0\x98\x03\x2b\x8c"
	imageSecurityGUID  = "\xcb\xb2\x19\xd7\x3a\x3d\x96\x45\xa3\xbc\xda\xd0\x0e\x67\x65\x6f"
)

// defaultBootEvents returns the events of a boot with Secure Boot, shim and GRUB.
func defaultBootEvents() []attacker.Event {
	events := []attacker.Event{
		{PCR: 0, Type: attacker.EventSCRTMVersion, Data: []byte("1\x00.\x000\x00\x00\x00")},
		secureBootVariableEvent(globalVariableGUID, "SecureBoot", "\x01"),
		secureBootVariableEvent(globalVariableGUID, "PK", "the platform's key"),
		secureBootVariableEvent(globalVariableGUID, "KEK", "a vendor's key"),
		secureBootVariableEvent(imageSecurityGUID, "db", "a vendor's certificate"),
		secureBootVariableEvent(imageSecurityGUID, "dbx", "a revoked boot loader"),
	}
	for pcr := range 8 {
		events = append(events, attacker.Event{PCR: pcr, Type: attacker.EventSeparator, Data: make([]byte, 4)})
	}
	return append(events,
		imageLoadEvent(`\EFI\debian\shimx64.efi`, "shim 15.8"),
		imageLoadEvent(`\EFI\debian\grubx64.efi`, "grub 2.12"),
		attacker.Event{PCR: 8, Type: attacker.EventIPL, Data: []byte("kernel_cmdline: quiet")},
	)
}

func secureBootVariableEvent(guid, name, content string) attacker.Event {
	le := binary.LittleEndian
	data := le.AppendUint64([]byte(guid), uint64(len(name)))
	data = le.AppendUint64(data, uint64(len(content)))
	data = append(data, utf16Bytes(name)...)
	return attacker.Event{PCR: 7, Type: attacker.EventVariableConfig, Data: append(data, content...)}
}

// imageLoadEvent returns a UEFI_IMAGE_LOAD_EVENT. Its digests cover the image's content, not the
// event data.
func imageLoadEvent(path, content string) attacker.Event {
	le := binary.LittleEndian
	name := append(utf16Bytes(path), 0, 0)
	node := append(le.AppendUint16([]byte{4, 4}, uint16(len(name)+4)), name...)
	node = append(node, 0x7f, 0xff, 4, 0)
	data := append(make([]byte, 24), le.AppendUint64(nil, uint64(len(node)))...)
	e := attacker.Event{PCR: 4, Type: attacker.EventBootServices, Data: append(data, node...), Digests: map[tpm2.TPMAlgID][]byte{}}
	for _, bank := range []tpm2.TPMAlgID{tpm2.TPMAlgSHA1, tpm2.TPMAlgSHA256, tpm2.TPMAlgSHA384} {
		e.Digests[bank] = digestInBank(bank, []byte(content))
	}
	return e
}

func digestInBank(bank tpm2.TPMAlgID, data []byte) []byte {
	hash, err := bank.Hash()
	if err != nil {
		panic(err)
	}
	h := hash.New()
	h.Write(data)
	return h.Sum(nil)
}

func utf16Bytes(text string) (b []byte) {
	for _, unit := range utf16.Encode([]rune(text)) {
		b = binary.LittleEndian.AppendUint16(b, unit)
	}
	return b
}

// Indexes into the result of defaultBootEvents.
const (
	eventSecureBoot = 1
	eventKEK        = 3
	eventDB         = 4
	eventDBX        = 5
	eventShim       = 14
	eventGRUB       = 15
	eventCommand    = 16
)

// bootEventsWith returns the default boot events with event i replaced by e.
func bootEventsWith(i int, e attacker.Event) []attacker.Event {
	events := defaultBootEvents()
	events[i] = e
	return events
}

// The detail of a refusal is withheld from the host. An operator can read the detail for any rule,
// until the host's next successful login.
func TestLastRefusalClearsOnSuccessfulLogin(t *testing.T) {
	f := newInmemLoginFixture(t)
	f.mustLogin(f.spireTPM, "keylime")
	read := func() map[string]any {
		resp := f.mustRequest(logical.ReadOperation, "verdict/spire", nil)
		if resp == nil {
			return nil
		}
		return resp.Data["last_refusal"].(map[string]any)
	}
	if got := read(); len(got) != 0 {
		t.Errorf("last_refusal is %v before any refusal", got)
	}
	f.write("host/spire/disable", nil)
	f.wantLoginRejected(f.spireTPM, "keylime", attest.RuleHostDisabled)
	if got := read(); got["rule"] != "host-disabled" || !strings.Contains(got["detail"].(string), "spire is disabled") {
		t.Errorf("last_refusal is %v", got)
	}
	f.write("host/spire/enable", nil)
	f.mustLogin(f.spireTPM, "keylime")
	if got := read(); len(got) != 0 {
		t.Errorf("last_refusal is %v after a successful login", got)
	}
}
