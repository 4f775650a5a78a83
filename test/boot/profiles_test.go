// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	debian11 = "Debian 11"
	debian12 = "Debian 12"
	debian13 = "Debian 13"
)

var releases = []string{debian11, debian12, debian13}

// archiveOf returns the root file system in which a release has the program of a profile.
func archiveOf(release, profile string) string {
	switch {
	case release == debian11:
		return "debian-11-profiles.tar"
	case release == debian13:
		return "debian-13-profiles.tar"
	case profile == "exim":
		return "debian-exim.tar"
	case slices.ContainsFunc(scenarios.Programs(), func(p scenarios.Program) bool { return p.Word == profile }):
		return "debian-services.tar"
	}
	return "debian-programs.tar"
}

// TestEveryProfileHasDeployments fails for a built-in profile without a row in profileTests, and for
// a variation that a row neither covers nor explains.
func TestEveryProfileHasDeployments(t *testing.T) {
	for _, profile := range program.Words() {
		if program.Data(profile) == nil {
			continue // Keylime's profiles have no data file, and are tested with the real Keylime
		}
		at := slices.IndexFunc(profileTests, func(p profileTest) bool { return p.profile == profile })
		if at < 0 {
			t.Errorf("profile %s has no row in profileTests", profile)
			continue
		}
		row := profileTests[at]
		if !slices.ContainsFunc(releases, func(release string) bool { return row.missingFrom[release] == "" }) {
			continue
		}
		for _, v := range variations {
			covered := slices.ContainsFunc(row.deployments, func(d deployment) bool { return slices.Contains(d.covers, v) })
			if covered == (row.notApplicable[v] != "") {
				t.Errorf("profile %s needs either a deployment with %s, or a reason why that does not apply", profile, v)
			}
		}
		if len(row.deployments) == 0 {
			t.Errorf("profile %s has no deployment", profile)
		}
	}
}

// TestProfilesAsDeployed runs each deployment of profileTests with the real program on each release.
// The program must serve its first certificate after the printed steps, then a renewal by hand, then
// a renewal by omen-agent.service. Deployments are independent, so -run can select any of them.
func TestProfilesAsDeployed(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 2*time.Hour)
	t.Cleanup(cancel)
	for _, release := range releases {
		t.Run(release, func(t *testing.T) {
			rows := slices.DeleteFunc(slices.Clone(profileTests), func(p profileTest) bool { return p.missingFrom[release] != "" })
			slices.SortStableFunc(rows, func(a, b profileTest) int { // so that each root boots once
				return strings.Compare(archiveOf(release, a.profile), archiveOf(release, b.profile))
			})
			m := newMachineOf(ctx, t, archiveOf(release, rows[0].profile))
			m.allowProfiles()
			m.bootForProfiles()
			for _, row := range rows {
				if archive := archiveOf(release, row.profile); archive != m.container.Archive {
					must.OK(m.T, m.container.Remove())
					m.install(archive)
					m.bootForProfiles()
				}
				for _, d := range row.deployments {
					d.unit = cmp.Or(d.unitOn[release], d.unit)
					m.subtest(row.profile+" "+d.name, func() { m.runDeployment(row, d) })
				}
			}
			if release == debian13 { // the root with p11-kit
				m.subtest("trust store of Arch", m.trustOnArchLayout)
			}
		})
	}
}

// subtest runs a function with the machine reporting to a subtest.
func (m *machine) subtest(name string, run func()) {
	parent := m.T
	defer func() { m.T = parent }()
	parent.Run(name, func(t *testing.T) {
		m.T = t
		run()
	})
}

func (m *machine) allowProfiles() {
	var roles []testnet.ProgramRole
	for _, row := range profileTests {
		roles = append(roles, testnet.ProgramRole{Name: row.profile, DNS: []string{row.profile + "." + testnet.Domain}})
	}
	must.OK(m.T, m.Story.World.Bao.AllowPrograms(m.Context, m.Story.Auth.Name, roles...))
}

// bootForProfiles boots the machine with no service enabled, and saves /etc for resetMachine.
func (m *machine) bootForProfiles() {
	m.T.Helper()
	agent, err := m.Story.World.Tools.Program("omen-agent") // as built, so that a changed profile needs no package
	must.OK(m.T, err)
	m.container.Binds = append(m.container.Binds, agent+":/usr/bin/omen-agent")
	m.installOpenBao()
	must.OK(m.T, os.Remove(filepath.Join(m.container.Root(), testnet.AgentConfig)))
	must.OK(m.T, m.container.RootFS().Chroot(m.Context, "sh", "-c", offline+"\nrm -rf /etc/systemd/system/*.wants"))
	m.powerCycle()
	m.script(`find /etc | sort >/root/etc.list; tar -C / -cf /root/etc.tar --exclude etc/machine-id etc`)
}

// resetMachine stops the agent and all units of a program, and removes what a deployment has left.
func (m *machine) resetMachine(profile, unit string) {
	m.T.Helper()
	m.script(`systemctl stop omen-agent.service "$2.s*" "$2@*"; systemctl reset-failed
		rm -rf "/var/lib/omen-agent/$1" /run/omen-agent/*
		find /etc | sort | comm -13 /root/etc.list - | xargs -r -d '\n' rm -rf
		tar -C / -xf /root/etc.tar`, profile, unitStem(unit))
}

// unitStem returns the name of a unit without its instance and type.
func unitStem(unit string) string {
	stem, _, _ := strings.Cut(strings.TrimSuffix(unit, ".service"), "@")
	return stem
}

// script runs a shell script in the machine, and fails the test if it fails.
func (m *machine) script(text string, arguments ...string) {
	m.T.Helper()
	if text != "" {
		const variables = "PG=$(ls /usr/lib/postgresql 2>/dev/null) || true\n"
		m.MustRun(append([]string{"sh", "-ec", variables + text, "sh"}, arguments...)...)
	}
}

// A deployed is a deployment that is running on a machine.
type deployed struct {
	*machine
	deployment
	profile  string
	resolved known  // the profile on this machine, with the deployment's overrides
	service  string // the lines of [certificate.service]
}

func (m *machine) runDeployment(row profileTest, d deployment) {
	m.script(d.prepare)
	r := &deployed{machine: m, deployment: d, profile: row.profile}
	r.resolve()
	defer m.resetMachine(row.profile, r.resolved.Unit)
	defer m.script(d.undo)
	defer r.logOnFailure()

	if row.notApplicable[twoInstances] == noTemplate {
		m.script(`! test -e "/lib/systemd/system/$1@.service"`, unitStem(r.resolved.Unit))
	}
	r.writeConfig("")
	m.MustRun("systemctl", "daemon-reload")
	if slices.Contains(d.covers, earlierCert) {
		r.replaceEarlierCertificate()
	} else {
		r.installFirstCertificate()
	}
	r.awaitInstalled()
	m.script(d.then)
	if len(d.wantFailure) > 0 {
		r.failAndRemedy()
	}
	r.renewTwice()
	m.script(d.check)
	if journal := m.Inside("journalctl", "-b", "-o", "verbose", "-u", "omen-agent*"); strings.Contains(journal, secretWord) {
		m.T.Error("a password is in the journal")
	}
}

func (r *deployed) logOnFailure() {
	if r.T.Failed() {
		r.T.Log(r.Inside("journalctl", "-b", "-o", "cat", "-n", "25", "-u", unitStem(r.resolved.Unit)+"*"))
	}
}

// resolve reads the profile, and applies the overrides of the deployment.
func (r *deployed) resolve() {
	r.resolved = r.known(r.profile)
	if r.unit != "" {
		r.resolved.Unit = r.unit
		r.service += fmt.Sprintf("unit = %q\n", r.unit)
	}
	if r.probe != "" {
		r.resolved.Probe = r.probe
		r.service += fmt.Sprintf("probe = %q\n", r.probe)
	}
}

// writeConfig writes agent.toml, with more lines in its [[certificate]].
func (r *deployed) writeConfig(more string) {
	head, _, _ := strings.Cut(r.Story.Auth.AgentTOML(nil), "[keylime]")
	r.write(fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %[2]q\n%s\n[certificate.service]\n%s", head, r.profile, more, r.service))
}

// addLines adds lines to the program's configuration, and hardens it.
func (r *deployed) addLines(lines string) {
	add := r.add
	if at := slices.IndexFunc(programs, func(p played) bool { return p.word == r.profile }); add == "" && at >= 0 {
		add = r.described(r.profile, programs[at].add).Add
	}
	if at := slices.IndexFunc(scenarios.Programs(), func(p scenarios.Program) bool { return p.Word == r.profile }); add == "" && at >= 0 {
		add = strings.ReplaceAll(scenarios.Programs()[at].Add, "/15/", "/$PG/")
	}
	introduction, _, _ := strings.Cut(r.resolved.Add, "\n")
	r.script(add, lines, introduction)
	r.script(r.harden)
}

// followCommand runs the reload or restart that the agent has printed.
func (r *deployed) followCommand(output string) {
	r.T.Helper()
	r.typeTold(output, `systemctl re(?:load|start) \S+\.service`)
}

func (r *deployed) installFirstCertificate() {
	r.MustRun("systemctl", "start", r.resolved.Unit)
	output := r.renew()
	lines, err := scenarios.ToAdd(output)
	must.OK(r.T, err)
	r.addLines(lines)
	r.followCommand(output)
}

// replaceEarlierCertificate starts the program with a self-signed certificate in another directory.
// The agent must leave that in service until the operator changes the program's configuration.
func (r *deployed) replaceEarlierCertificate() {
	dir := r.resolved.Folder + ".old"
	r.writeSelfSigned(dir)
	_, lines, _ := strings.Cut(r.resolved.Add, "\n")
	r.addLines(strings.ReplaceAll(lines, r.resolved.Folder, dir))
	r.MustRun("systemctl", "restart", r.resolved.Unit)
	servesEarlier := func(ctx context.Context) error {
		_, err := r.Story.World.Served(ctx, r.resolved.Probe)
		if !errors.As(err, new(x509.UnknownAuthorityError)) {
			return errors.Join(errors.New("the earlier certificate is not served"), err)
		}
		return nil
	}
	r.await(servesEarlier)

	output := r.renew()
	if !strings.Contains(output, "not proven") || !strings.Contains(output, r.wantHint) {
		r.T.Fatalf("renew does not say what is left to do:\n%s", output)
	}
	r.await(servesEarlier)
	if r.switchOver != "" {
		r.script(r.switchOver)
	} else {
		r.script(`grep -rlF "$1" /etc | xargs sed -i "s|$1|$2|g"`, dir, r.resolved.Folder)
	}
	r.followCommand(output)
}

// writeSelfSigned writes an RSA certificate under the names that the agent uses.
func (r *deployed) writeSelfSigned(dir string) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must.OK(r.T, err)
	name := r.profile + "." + testnet.Domain
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must.OK(r.T, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	must.OK(r.T, err)
	certPEM := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	keyPEM := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
	for file, text := range map[string]string{r.profile + ".crt": certPEM, r.profile + ".key": keyPEM, r.profile + ".pem": keyPEM + certPEM, "ca.crt": certPEM} {
		must.OK(r.T, r.container.RootFS().Write(dir+"/"+file, text))
	}
}

// renew runs a renewal that must succeed, and returns its output.
func (r *deployed) renew() string {
	r.T.Helper()
	output := r.MustRun("omen-agent", "renew")
	if strings.Contains(output, secretWord) {
		r.T.Errorf("renew prints a password:\n%s", output)
	}
	return output
}

// failAndRemedy expects a renewal to fail with a useful message, and follows that message.
func (r *deployed) failAndRemedy() {
	const restart = `action = "restart"`
	before := r.awaitInstalled()
	raw, err := r.Run(r.Context, "omen-agent", "renew")
	output := string(raw)
	r.T.Log(output)
	if err == nil {
		r.T.Fatal("the renewal did not fail")
	}
	for _, text := range append([]string{restart}, r.wantFailure...) {
		if !strings.Contains(output, text) {
			r.T.Errorf("the failure does not mention %s", text)
		}
	}
	if strings.Contains(output, "journalctl -u omen-agent-reload") || strings.Contains(output, secretWord) {
		r.T.Error("the failure names a journal that lacks the command's output, or a password")
	}
	if !r.awaitInstalled().Equal(before) {
		r.T.Error("the previous certificate is not in service")
	}
	if r.remedy != "" {
		r.script(r.remedy)
		return
	}
	r.service += restart + "\n"
	r.resolved.Action = "restart"
	r.writeConfig("")
}

// renewTwice renews by hand and by the service. Only a profile that says so may restart the program.
func (r *deployed) renewTwice() {
	first := r.awaitInstalled()
	invocation := r.Show(r.resolved.Unit, "InvocationID")
	if output := r.renew(); strings.Contains(output, "not proven") {
		r.T.Errorf("the renewal is not verified:\n%s", output)
	}
	second := r.awaitInstalled()

	r.writeConfig(`ttl = "12h"`) // a changed configuration makes the service renew at once
	r.MustRun("systemctl", "start", debian.AgentService)
	filter := "_SYSTEMD_INVOCATION_ID=" + r.Show(debian.AgentService, "InvocationID")
	r.await(func(context.Context) error {
		if journal := r.Inside("journalctl", "-o", "cat", filter); !strings.Contains("\n"+journal, "\nrenewed") {
			return fmt.Errorf("the service has not renewed:\n%s", journal)
		}
		return nil
	})
	third := r.awaitInstalled()

	if second.Equal(first) || third.Equal(second) {
		r.T.Error("a renewal did not replace the certificate")
	}
	if r.resolved.Action != "restart" && r.Show(r.resolved.Unit, "InvocationID") != invocation {
		r.T.Error("the program was restarted")
	}
}

// awaitInstalled waits until the program presents the installed certificate, and returns it.
func (r *deployed) awaitInstalled() *x509.Certificate {
	r.T.Helper()
	block, _ := pem.Decode([]byte(r.MustRun("cat", r.resolved.Folder+"/"+r.profile+".crt")))
	if block == nil {
		r.T.Fatal("no certificate is installed")
	}
	installed, err := x509.ParseCertificate(block.Bytes)
	must.OK(r.T, err)
	for _, address := range strings.Fields(r.resolved.Probe + " " + r.alsoServes) {
		r.await(func(ctx context.Context) error {
			served, err := r.Story.World.Served(ctx, address)
			if err == nil && !served.Equal(installed) {
				return fmt.Errorf("%s serves %x, but %x is installed", address, served.SerialNumber, installed.SerialNumber)
			}
			return err
		})
	}
	return installed
}

func (r *deployed) await(condition func(context.Context) error) {
	r.T.Helper()
	ctx, cancel := context.WithTimeout(r.Context, time.Minute)
	defer cancel()
	must.OK(r.T, wait.Poll(ctx, condition))
}
