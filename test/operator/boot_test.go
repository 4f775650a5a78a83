// SPDX-License-Identifier: Apache-2.0

package operator

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/bootlogs"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// A bootFleet is a fleet with the login role of "omen init", whose hosts have booted a real log.
type bootFleet struct {
	t     *testing.T
	hosts []*fleettest.Host
	file  string
}

func newBootFleet(t *testing.T, names ...string) *bootFleet {
	t.Helper()
	f := newFleet(t)
	f.StoreJoinDocument()
	f.Write(fleettest.AuthPath+"/role/"+fleettest.AuthRole, map[string]any{"secure_boot": "monitor", "pcrs": "0,1,2,3,4,5,6,7"})
	b := &bootFleet{t: t}
	for _, name := range names {
		h := f.Enrol(name, "nginx", name+".example.test")
		b.boot(h, bootlogs.First, "")
		b.hosts = append(b.hosts, h)
	}
	return b
}

// boot reboots a host, and expects its login to be refused by the given rule, or accepted.
func (b *bootFleet) boot(h *fleettest.Host, name string, want attest.Rule) {
	b.t.Helper()
	h.TPM.Reset()
	must.OK(b.t, h.TPM.Boot(bootlogs.Read(b.t, name)))
	if _, got := h.TryLogin(); got != want {
		b.t.Errorf("%s: got the rule %q, want %q", name, got, want)
	}
}

func (b *bootFleet) apply(defaults string) *result {
	b.t.Helper()
	tables := []string{"[defaults]", defaults}
	for _, h := range b.hosts {
		tables = append(tables, fmt.Sprintf("[host.%s]\ntpm = %q\nnginx = \"%[1]s.example.test\"", h.Name, h.ID))
	}
	b.file = writeFleetFile(b.t, strings.Join(tables, "\n"))
	return b.run("apply", "--yes")
}

func (b *bootFleet) run(args ...string) *result {
	b.t.Helper()
	return runOmen(b.t, "", append(args, "-f", b.file)...)
}

const signed = "boot = \"signed\"\n"

func (b *bootFleet) enforceSigned() {
	b.t.Helper()
	b.apply(signed).expect(0, "is not enforced: OpenBao has not seen")
	for _, h := range b.hosts {
		h.Login()
	}
	b.apply(signed).expect(0, `signer "Debian Secure Boot CA"`, "accept the current kernel options")
	b.run("plan").expect(0, "OpenBao matches the fleet file")
}

func TestSignedBootJudgesRecordedBoots(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web")
	b.enforceSigned()
	for _, name := range bootlogs.Routine() {
		b.boot(b.hosts[0], name, "")
	}
	for name, reason := range bootlogs.Unwanted() {
		b.boot(b.hosts[0], name, attest.RuleBootPolicy)
		status := startOmen(t, "", "status", "-f", b.file)
		runOmen(t, "", "host", "web").expect(0, regexp.QuoteMeta(reason))
		if strings.HasPrefix(reason, "kernel command line:") {
			reason = "the kernel command line or the boot loader's steps have changed"
		}
		status().expect(10, regexp.QuoteMeta(reason))
	}
	runOmen(t, "", "hosts").expect(0, `boot-policy +unknown +REFUSED`)
	b.apply(`boot = "enforce"`).expect(0, "not enforced: OpenBao has refused")
	b.apply(`boot = "monitor"`).expect(0)
	b.boot(b.hosts[0], "rescue-shell", "")
}

func TestPrintedSettingAcceptsSignedBoot(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web")
	web := b.hosts[0]
	b.enforceSigned()
	b.boot(web, "new-signer", attest.RuleBootPolicy)
	line := regexp.MustCompile(`boot_signers = .*`).FindString(runOmen(t, "", "host", "web").stdout)
	b.run("status").expect(10, regexp.QuoteMeta(line))
	b.apply(signed + line).expect(0)
	b.boot(web, "new-signer", "")
	b.run("plan").expect(0)
	b.apply(signed).expect(0)
	b.boot(web, "new-signer", attest.RuleBootPolicy)

	// An unknown kernel option may open a root shell, so omen suggests no setting for it.
	b.boot(web, "new-option", attest.RuleBootPolicy)
	details := b.run("status").runHint("omen host web")
	if strings.Contains(details.stdout, "boot_options =") {
		t.Errorf("omen host suggests the option:\n%s", details.stdout)
	}
	details.runHint("omen baseline promote", "promote", "promote --yes --no-ssh").expect(0)
	b.boot(web, "new-option", "")
}

func TestSignedBootNeedsSecureBootAndLog(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web", "db")
	web := b.hosts[0]
	b.boot(web, "secure-boot-off", "")
	b.apply("").expect(0)
	b.run("status").expect(10, `No boot policy on 2 hosts, of which 1 could use`)
	wantUnenforced := func(reason string) {
		t.Helper()
		web.Login()
		b.run("apply", "--yes").expect(0, "is not enforced: "+reason)
		b.run("plan").expect(10, `! web +boot = "signed" is not enforced: `+reason)
		runOmen(t, "", "status").expect(10, `web +problem +boot = "signed" is not enforced: `+reason)
	}
	b.apply(signed).expect(0)
	wantUnenforced("Secure Boot is off")

	log := bootlogs.Read(t, bootlogs.First)
	web.TPM.Reset()
	must.OK(t, web.TPM.Boot(log))
	web.TPM.RawLog = nil
	wantUnenforced("no event log")
	web.TPM.RawLog = bytes.ReplaceAll(log, []byte("root=UUID"), []byte("root=XXXX"))
	wantUnenforced(`event log: PCR 8: event \d+ does not match its digest`)

	web.TPM.RawLog = log
	web.Login()
	b.apply(signed).expect(0, "refuse logins if a signer")
	web.TPM.RawLog = nil
	if _, rule := web.TryLogin(); rule != attest.RuleEventLog {
		t.Errorf("a login without the log got the rule %q", rule)
	}
	runOmen(t, "", "host", "web").expect(0, "REFUSED.*no event log", "boot the host with Secure Boot")
}

func TestPinStaysUntilSignedBootIsEnforced(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web")
	web := b.hosts[0]
	b.apply(`boot = "enforce"`).expect(0)
	b.apply(signed).expect(0)
	b.boot(web, "new-signer", attest.RuleBootPolicy)
	runOmen(t, "", "host", "web").expect(0, `PCR 7\): new signer "Example local key"`)
	b.apply(signed).expect(0, "not enforced: OpenBao has refused")
	b.boot(web, bootlogs.First, "")
	b.apply(signed).expect(0, "delete the pinned boot states")
	b.boot(web, "new-kernel", "")
}

func TestPlanNamesPinsWithoutKernel(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web", "db")
	b.boot(b.hosts[0], "secure-boot-off", "")
	b.apply(`boot = "enforce"`).expect(0)
	b.run("plan").expect(0, "may not cover the kernel of web, because")
}

func TestPromoteShowsEachChangeOnce(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web1", "web2", "web3", "web4", "db")
	b.apply(`boot = "enforce"`).expect(0)
	updates := map[int]string{0: "new-kernel", 1: "new-kernel", 2: "dbx-update", 4: "new-kernel"}
	b.boot(b.hosts[2], "second-disk", attest.RuleBootPolicy) // changes are relative to the accepted boot
	for i, name := range updates {
		b.boot(b.hosts[i], name, attest.RuleBootPolicy)
	}
	runOmen(t, "", "baseline", "promote", "web*", "--yes").expect(0, `Boot state of web1, web2:\n.*vmlinuz.*\nBoot state of web3:\n.*dbx differs\n  accept`)
	for _, h := range b.hosts[:4] {
		h.Login()
	}
	b.boot(b.hosts[4], "new-kernel", attest.RuleBootPolicy)
}

func TestPromoteNeverAcceptsUnsignedBoot(t *testing.T) {
	t.Parallel()
	b := newBootFleet(t, "web1", "web2")
	b.enforceSigned()
	b.boot(b.hosts[0], "shim-validation-off", attest.RuleBootPolicy)
	b.boot(b.hosts[1], "uki", attest.RuleBootPolicy)
	runOmen(t, "", "baseline", "promote", "web1", "web2", "--yes").expect(1, "not done: skip web1: .*shim does not verify", " done: accept .* of web2")
	b.boot(b.hosts[0], "shim-validation-off", attest.RuleBootPolicy)
	b.boot(b.hosts[1], "uki", "")
	b.boot(b.hosts[1], bootlogs.First, "")
}
