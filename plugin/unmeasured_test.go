// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"encoding/hex"
	"maps"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// needsSHA256Hint is the command that the plugin suggests if a TPM's quote covers no PCRs.
const needsSHA256Hint = "the sha256 bank must be active"

// Some real TPMs ship with only the SHA-1 bank active. Such a host can log in if no check is
// enforced, but its state cannot be promoted. Once the SHA-256 bank is enabled, it behaves like any
// other host.
func TestSHA1OnlyTPMIsUnmeasured(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	log := recordedLogs(t)[0]
	f := &realBootFixture{testMount: newTestMount(t, testStorages(t)["transactional"], "mount-1"), tpm: tpmsim.Device(t, 0), dir: t.TempDir()}
	f.write("config", map[string]any{"virtual_roots": string(tpmsim.TestCA(t).PEM()), "audiences": testAudience})
	role := map[string]any{"way_in": "allow-list", "ek_classes": "virtual", "pcrs": "0,1,2,3,4,5,6,7,8,9", "baselines": "fleet"}
	maps.Copy(role, monitorAllChecks)
	f.write("role/boot", role)
	must.OK(t, f.tpm.Allocate(tpm2.TPMAlgSHA1))
	p := f.boot(log)
	_, err := p.Request(t.Context(), "boot")
	must.OK(t, err)
	f.write("host/spire", map[string]any{"tpm_ids": string(p.TPMID()), "roles": "boot"})

	f.mustLogin(p, bootNotChecked, false)
	v := f.readVerdict("spire", "boot")
	if !v.Accepted || len(v.WouldRefuse) != 4 || len(v.Findings) != 4 || !v.hasCheckFinding("secure-boot", needsSHA256Hint) || len(v.Moved) > 0 {
		t.Errorf("verdict %+v", v)
	}
	before := f.snapshot()
	f.mustLogin(p, bootNotChecked, false)
	if !maps.Equal(before, f.snapshot()) {
		t.Error("a login with nothing new was written")
	}
	promotion := map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID}
	if msg := f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", promotion); !strings.Contains(msg, needsSHA256Hint) {
		t.Errorf("got error %q", msg)
	}
	f.write("role/boot", map[string]any{"secure_boot": "enforce"})
	_, logRequested, err := f.tryLogin(p)
	wantRefusal(t, err, attest.RulePCRSelection)
	if last := f.mustRequest(logical.ReadOperation, "verdict/spire", nil).Data["last_refusal"].(map[string]any); logRequested || !strings.Contains(last["detail"].(string), needsSHA256Hint) {
		t.Errorf("asked for the log: %v; got error %v", logRequested, last)
	}
	must.OK(t, p.Close())

	f.write("role/boot", map[string]any{"secure_boot": "monitor"})
	command := exec.CommandContext(t.Context(), "sh", "-c", "tpm2_pcrallocate sha256:all+sha1:none") // run the suggested command verbatim
	command.Env = append(os.Environ(), "TPM2TOOLS_TCTI=swtpm:path="+f.tpm.Socket())
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	must.OK(t, f.tpm.Reboot())
	f.monitorAndPromote(log)
	f.enforceChecks(log)
}

// quoteNoPCRs makes the login's quote cover no PCRs, like a quote from a TPM that lacks the
// requested PCR bank.
func quoteNoPCRs(l *attacker.Login) {
	l.Quote = func(a *attacker.Attestation) {
		clear(a.Selections[0].Bitmap)
		a.Digest = digestInBank(tpm2.TPMAlgSHA256, nil)
	}
}

// A host gains nothing by quoting no PCRs to hide its measurements. It counts as unmeasured, so
// every enforced check rejects it. Operators can see the empty quote, and later also which PCRs
// changed in the meantime.
func TestEmptyQuoteDoesNotBypassBootChecks(t *testing.T) {
	f := newAcceptedBootFixture(t, "")
	emptyDigest := hex.EncodeToString(digestInBank(tpm2.TPMAlgSHA256, nil))
	wantRejected := func(roleSettings, host map[string]any) {
		t.Helper()
		f.setRole("boot", roleSettings)
		f.write("host/spire", host)
		_, logRequested, err := f.tryLogin(f.spireTPM, "boot", quoteNoPCRs)
		wantRefusal(t, err, attest.RulePCRSelection)
		if logRequested {
			t.Error("the event log was requested from an unmeasured host")
		}
	}
	noDigests := map[string]any{"pcr_digests": ""}
	for _, check := range []string{"pcr_values", "secure_boot", "secure_boot_keys", "boot_components"} {
		roleSettings := maps.Clone(monitorAllChecks)
		roleSettings[check] = "enforce"
		wantRejected(roleSettings, noDigests)
	}
	f.write("baseline/fleet", map[string]any{"pcr_digests": emptyDigest})
	wantRejected(map[string]any{"pcr_values": "enforce"}, noDigests)
	allOff := map[string]any{"baselines": "", "pcr_values": "off", "secure_boot": "off", "secure_boot_keys": "off", "boot_components": "off"}
	wantRejected(allOff, map[string]any{"pcr_digests": emptyDigest})

	f.write("host/spire", noDigests)
	f.setRole("boot", monitorAllChecks)
	f.mustLogin(bootMonitored, true)
	f.now = f.now.Add(time.Hour)
	auth, logRequested, err := f.tryLogin(f.spireTPM, "boot", quoteNoPCRs)
	must.OK(t, err)
	v := f.readVerdict("spire", "boot")
	if logRequested || auth.Metadata["boot"] != bootNotChecked || len(v.WouldRefuse) != 4 || v.MovedAt != f.now.Format(time.RFC3339) || len(v.Moved) != 9 || v.Moved[4].Text != "PCR 4: was not quoted" {
		t.Errorf("asked %v, boot %s, verdict %+v", logRequested, auth.Metadata["boot"], v)
	}
	f.reboot(append(defaultBootEvents(), imageLoadEvent(`\EFI\evil.efi`, "evil"))...)
	f.mustLogin(bootMonitored, true) // the verdict for the empty quote must not be reused
	if v := f.readVerdict("spire", "boot"); len(v.Moved) != 1 || !strings.Contains(v.Moved[0].Text, "evil.efi") {
		t.Errorf("what moved while nothing was quoted: %+v", v.Moved)
	}
}

// A quote must cover either exactly the role's PCRs or no PCRs at all. The quotes in this test do
// neither.
func TestMalformedEmptyQuoteIsRejected(t *testing.T) {
	f := newBootFixture(t, map[string]any{"secure_boot": "monitor"})
	for name, mutate := range map[string]func(*attacker.Attestation){
		"a digest of values":             func(a *attacker.Attestation) { clear(a.Selections[0].Bitmap); a.Digest = make([]byte, 32) },
		"another bank":                   func(a *attacker.Attestation) { a.Selections[0].Bank = uint16(tpm2.TPMAlgSHA1) },
		"a short bitmap":                 func(a *attacker.Attestation) { a.Selections[0].Bitmap = []byte{0} },
		"the same bank twice":            func(a *attacker.Attestation) { a.Selections = append(a.Selections, a.Selections[0]) },
		"one PCR":                        func(a *attacker.Attestation) { a.Selections[0].Bitmap[0] = 1 },
		"all PCRs with the empty digest": func(a *attacker.Attestation) { a.Selections[0].Bitmap = []byte{0xff, 1, 0} },
	} {
		_, _, err := f.tryLogin(f.spireTPM, "boot", func(l *attacker.Login) {
			quoteNoPCRs(l)
			emptyQuote := l.Quote
			l.Quote = func(a *attacker.Attestation) { emptyQuote(a); mutate(a) }
		})
		if rule := ruleOf(err); rule != attest.RulePCRSelection && (name != "all PCRs with the empty digest" || rule != attest.RulePCRDigest) {
			t.Errorf("%s: %v", name, err)
		}
	}
	// A TPM that lacks the hash algorithm returns an empty list of PCR selections, which must be
	// accepted.
	auth, _, err := f.tryLogin(f.spireTPM, "boot", func(l *attacker.Login) {
		l.Quote = func(a *attacker.Attestation) { a.Selections, a.Digest = nil, digestInBank(tpm2.TPMAlgSHA256, nil) }
	})
	must.OK(t, err)
	if auth.Metadata["boot"] != bootNotChecked {
		t.Errorf("boot %s", auth.Metadata["boot"])
	}
}

// Firmware that extends only the SHA-1 bank leaves the SHA-256 PCRs at zero. Any program can extend
// those later, so they are worthless as a baseline.
func TestAllZeroPCRsCannotBePromoted(t *testing.T) {
	for name, roleSettings := range map[string]map[string]any{"values and log": monitorAllChecks, "digest only": {"pcr_values": "monitor"}} {
		t.Run(name, func(t *testing.T) {
			f := newBootFixture(t, roleSettings)
			f.reboot(attacker.Event{PCR: 8, Type: attacker.EventIPL, Data: []byte("kernel_cmdline: quiet")})
			f.mustLogin(bootMonitored, true)
			v := f.readVerdict("spire", "boot")
			if !v.hasCheckFinding("pcr-values", "all zero") || roleSettings["secure_boot"] != nil && !v.hasCheckFinding("secure-boot", "all zero") {
				t.Errorf("findings %+v", v.Findings)
			}
			msg := f.wantUserError(logical.UpdateOperation, "baseline/fleet/promote", map[string]any{"host": "spire", "role": "boot", "state_id": v.StateID})
			if !strings.Contains(msg, "all zero") {
				t.Errorf("got error %q", msg)
			}
		})
	}
}
