// SPDX-License-Identifier: Apache-2.0

//go:build long

package settings

import (
	"fmt"
	"regexp"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/shared/loginkey"
	"funlab.casa/omen/internal/testutil/testnet"
)

func (h *host) loginKeyLine() string {
	h.f.Helper()
	return fmt.Sprintf("login_key = %q\n", regexp.MustCompile(`ed25519-\w+`).FindString(h.run(0, "omen-agent identity --login-key")))
}

func testLoginKeyWithoutSSH(f *fixture) {
	f.initialize()
	h := f.newBareHost()
	h.configure("nginx", "")
	join := strings.TrimSpace(f.runAsOperator(0, "omen join-command nginx")) + " --no-wait"
	approve := fmt.Sprintf("echo %s | omen approve %s", attest.TPMID(h.tpmID()).Code(), h.Name)
	table := h.fleetTable() + "ssh = false\n"

	f.writeFleet(table + fmt.Sprintf("login_key = true\ntpm = %q\n", h.tpmID()))
	for _, command := range []string{"omen apply --yes", approve} {
		f.wantContains(f.runAsOperator(exitOther, command), "omen-agent identity --login-key")
	}
	f.wantContains(h.run(0, "! "+join), "waiting for an operator")

	f.writeFleet(table + h.loginKeyLine())
	f.runAsOperator(0, approve)
	h.run(0, join)
	h.wantOnlyRootAdmitted()

	h.run(exitRefused, "rm "+loginkeyfile.Path+" && omen-agent login")
	const exitWaiting = 9
	otherJoin := strings.Replace(join, " nginx", " nginx trust", 1) // a join that changes nothing does not log in
	f.wantContains(h.run(exitWaiting, otherJoin), strings.TrimSpace(h.loginKeyLine()))
	h.run(exitRefused, loginkey.NoWaitVariable+"=1 "+otherJoin)
	f.wantContains(f.apply(table+h.loginKeyLine()), "replace the login key")
	h.wantOnlyRootAdmitted()
}

// testDefaultLoginKey follows a host without the setting through an intruder's first login and a new TPM.
func testDefaultLoginKey(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())
	h.wantOnlyRootAdmitted()
	f.runAsOperator(0, "omen import -f default-key.toml && ! grep login_key default-key.toml")

	// The intruder's key is in /var/lib/omen-agent, because /etc/omen-agent looks empty and read-only to the intruder.
	asIntruder := `unshare --mount sh -ec 'mkdir -p /run/intruder; cp -a /etc/omen-agent /run/intruder/etc.$$; rm /run/intruder/etc.$$/login.key
mount --bind -o ro /run/intruder/etc.$$ /etc/omen-agent; mount --bind /run/intruder /var/lib/omen-agent; omen-agent login'`
	keyPath := loginkey.Path("auth/tpm", h.Name)
	f.runAsOperator(0, "bao delete "+keyPath+" && bao write -f "+keyPath+"/default")
	h.run(0, asIntruder)
	f.wantContains(h.run(exitRefused, "omen-agent login"), strings.TrimSpace(h.loginKeyLine()))
	h.run(0, asIntruder)
	f.wantContains(f.runAsOperator(10, "omen status"), "Run: omen apply "+h.Name)
	f.wantContains(f.runAsOperator(10, "omen apply --yes "+h.Name), "omen quarantine "+h.Name+" --revoke")
	h.run(exitRefused, asIntruder)
	h.wantOnlyRootAdmitted()

	successor := f.newHost()
	f.runAsOperator(0, "bao write auth/tpm/host/"+h.Name+"/replace tpm_ids="+successor.tpmID())
	successor.run(0, strings.TrimSpace(f.runAsOperator(0, "omen join-command nginx"))+" --no-wait")
	successor.wantOnlyRootAdmitted()
}

// testClonedLoginKey covers a clone that joins over SSH, and a clone whose key OpenBao has already recorded.
func testClonedLoginKey(f *fixture) {
	f.initialize()
	template, clone := f.newHost(), f.newHost()
	f.apply(template.fleetTable())
	shared := template.loginKeyLine()
	copyKey := "umask 077; echo '" + template.run(0, "cat "+loginkeyfile.Path) + "' >" + loginkeyfile.Path
	tables := template.fleetTable() + clone.fleetTable()
	wantOwnKeys := func(output string) {
		f.wantContains(output, "the host had the same key as "+template.Name)
		if template.loginKeyLine() != shared || clone.loginKeyLine() == shared {
			f.Errorf("the clone must lose %s, and the template must keep it", shared)
		}
		clone.run(0, "omen-agent login")
	}
	clone.run(0, copyKey)
	wantOwnKeys(f.apply(tables))

	keyPath := loginkey.Path("auth/tpm", clone.Name)
	clone.run(0, copyKey)
	f.runAsOperator(0, "bao delete "+keyPath+" && bao write -f "+keyPath+"/default")
	clone.run(0, "omen-agent login")
	f.wantContains(f.runAsOperator(10, "omen status"), "same login key as "+template.Name)
	wantOwnKeys(f.apply(tables, template.Name, clone.Name))
}

func testLoginKeyThroughHostsLife(f *fixture) {
	f.initialize()
	h := f.newHost()
	f.apply(h.fleetTable())

	// The join fails and rolls back after the key was recorded.
	f.writeFleet(h.fleetTable() + "login_key = true\ntls-client = {names = 'client." + h.FQDN() + "', files.owner = 'no-such-user'}\n")
	f.wantContains(f.runAsOperator(0, "! omen apply --yes"), "no-such-user")
	h.wantOnlyRootAdmitted()

	const withOnCallToken = "BAO_TOKEN=$(bao token create -policy=omen-on-call -field=token) "
	hostToken := strings.TrimSpace(h.run(0, "omen-agent login --print 2>/dev/null"))
	for _, token := range []string{withOnCallToken, "BAO_TOKEN=" + hostToken + " "} {
		for _, request := range []string{"bao delete ", "bao write -force "} {
			f.wantContains(f.runAsOperator(2, token+request+loginkey.Path("auth/tpm", h.Name)), "permission denied")
		}
	}

	f.apply(h.fleetTable()+"login_key = true\n", "--prune")
	renamed := func(machine *host) string {
		return fmt.Sprintf("[host.renamed]\nwas = %q\naddress = %q\nnginx = %q\n", h.Name, machine.IP, h.FQDN())
	}
	f.apply(renamed(h), "--prune")
	h.wantOnlyRootAdmitted()
	f.wantContains(f.runAsOperator(0, "omen import -f imported.toml && cat imported.toml"), "login_key = true")

	successor := f.newHost()
	f.wantContains(f.runAsOperator(0, "omen replace-tpm --yes renamed "+successor.tpmID()), "keeps its login key")
	f.wantContains(f.apply(renamed(successor), "renamed"), "replaced the login key")
	successor.wantOnlyRootAdmitted()

	f.runAsOperator(0, "omen remove --yes renamed && omen unban --yes renamed")
	f.apply(renamed(successor) + "login_key = true\n")
	successor.wantOnlyRootAdmitted()
	f.apply(renamed(successor) + "login_key = false\n")
	successor.loginAsKeylime(0)
	f.wantContains(f.runAsOperator(0, "omen import -f off.toml && cat off.toml"), "login_key = false")
}

func testNewTPMWaitsForLoginKey(f *fixture) {
	f.initialize()
	old, next := f.newHost(), f.newHost()
	f.apply(old.fleetTable() + next.fleetTable())
	f.runAsOperator(0, "omen remove --yes "+next.Name+" && omen unban --yes "+next.Name)
	table := old.fleetTable() + fmt.Sprintf("address = %q\ntpm = %q\nlogin_key = true\n", next.IP, next.tpmID())

	f.writeFleet(table + "ssh = 'root@" + next.IP + ":1'\n")
	f.runAsOperator(exitOther, "omen apply --yes")
	old.run(exitRefused, "omen-agent login")
	next.loginAsKeylime(exitRefused)

	f.writeFleet(table)
	f.runAsOperator(0, "omen apply --yes")
	next.wantOnlyRootAdmitted()
}

func testRequirementPrecedesApprovedHost(f *fixture) {
	f.initialize("--keylime", "--domain", testnet.Domain)
	h := f.newStockHost("agent")
	_, table := f.newKeylimeServer()
	table += fmt.Sprintf("[host.%s]\naddress = %q\nagent = %q\n", h.Name, h.IP, h.FQDN())
	_, command, _ := strings.Cut(f.apply(table+"ssh = false\nattest = true\nrequire_attestation = true\n"), "To print that command, run: ")
	command, _, _ = strings.Cut(command, "\n")
	f.runAsOperator(0, fmt.Sprintf("echo %s | omen approve %s", attest.TPMID(h.tpmID()).Code(), h.Name))
	h.run(0, strings.TrimSpace(f.runAsOperator(0, command+" 2>/dev/null"))+" --no-wait")
	f.wantContains(f.runAsOperator(0, "bao read -format=json -field=hosts auth/tpm/keylime"), `"limit"`)
}
