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
	"funlab.casa/omen/internal/testutil/matrix"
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

// archiveFor returns the root file system archive that contains the profile's program on a Debian
// release.
func archiveFor(release, profile string) string {
	switch {
	case release == debian11:
		return "debian-11-profiles.tar"
	case release == debian13:
		return "debian-13-profiles.tar"
	case profile == "exim":
		return "debian-exim.tar"
	case slices.ContainsFunc(scenarios.Programs(), func(p scenarios.Program) bool { return p.Profile == profile }):
		return "debian-services.tar"
	}
	return "debian-programs.tar"
}

// TestEveryProfileHasDeployments checks that every built-in profile has a row in profileTests. For
// each variation, the row must have either a deployment or a reason why the variation does not
// apply.
func TestEveryProfileHasDeployments(t *testing.T) {
	for _, profile := range program.BuiltInNames() {
		if program.BuiltInProfile(profile) == nil {
			// Keylime's profiles have no data file. Other suites test them with the real Keylime.
			continue
		}
		if profile == "tls-client" {
			// This profile has no service to deploy. test/quickstart uses its certificate with curl.
			continue
		}
		i := slices.IndexFunc(profileTests, func(p profileTest) bool { return p.profile == profile })
		if i < 0 {
			t.Errorf("profile %s has no row in profileTests", profile)
			continue
		}
		row := profileTests[i]
		if !slices.ContainsFunc(releases, func(release string) bool { return row.skippedReleases[release] == "" }) {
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

// TestProfileDeployments runs each deployment in profileTests with the real program on each Debian
// release. After the printed steps, the program must serve its first certificate. It must then pick
// up a manual renewal and a renewal by omen-agent.service. Deployments are independent, so -run can
// select any of them.
func TestProfileDeployments(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 2*time.Hour)
	t.Cleanup(cancel)
	for _, release := range matrix.Sample(releases, 3) {
		t.Run(release, func(t *testing.T) {
			rows := slices.DeleteFunc(slices.Clone(profileTests), func(p profileTest) bool { return p.skippedReleases[release] != "" })
			// Group the rows by archive, so that each archive is booted only once.
			slices.SortStableFunc(rows, func(a, b profileTest) int {
				return strings.Compare(archiveFor(release, a.profile), archiveFor(release, b.profile))
			})
			h := newTestHostFromArchive(ctx, t, archiveFor(release, rows[0].profile))
			h.allowProfiles()
			h.bootForProfiles()
			for _, row := range rows {
				if archive := archiveFor(release, row.profile); archive != h.container.Archive {
					h.reinstall(archive)
					h.bootForProfiles()
				}
				for _, d := range row.deployments {
					d.unit = cmp.Or(d.unitByRelease[release], d.unit)
					h.subtest(row.profile+" "+d.name, func() { h.runDeployment(row, d) })
				}
			}
			if release == debian13 { // only Debian 13's archive has p11-kit
				h.subtest("trust store of Arch", h.checkArchTrustStore)
			}
		})
	}
}

// subtest calls run as a subtest, with h.T set to the subtest for the duration.
func (h *testHost) subtest(name string, run func()) {
	parent := h.T
	defer func() { h.T = parent }()
	parent.Run(name, func(t *testing.T) {
		h.T = t
		run()
	})
}

func (h *testHost) allowProfiles() {
	var roles []testnet.ProgramRole
	for _, row := range profileTests {
		roles = append(roles, testnet.ProgramRole{Name: row.profile, DNS: []string{row.profile + "." + testnet.Domain}})
	}
	must.OK(h.T, h.Env.Network.Bao.AllowPrograms(h.Context, h.Env.Auth.Name, roles...))
}

// bootForProfiles boots the container with no service enabled, and saves /etc for resetMachine.
func (h *testHost) bootForProfiles() {
	h.T.Helper()
	// Use the freshly built binary, so that changing a profile does not require rebuilding the
	// package.
	agent, err := h.Env.Network.Tools.Program("omen-agent")
	must.OK(h.T, err)
	h.container.ReadOnlyBinds = append(h.container.ReadOnlyBinds, agent+":/usr/bin/omen-agent")
	h.installOpenBao()
	must.OK(h.T, os.Remove(filepath.Join(h.container.RootDir(), testnet.AgentConfig)))
	must.OK(h.T, h.container.RootFS().Chroot(h.Context, "sh", "-c", offlineDNSScript+"\nrm -rf /etc/systemd/system/*.wants"))
	h.powerCycle()
	h.runScript(`find /etc | sort >/root/etc.list; tar -C / -cf /root/etc.tar --exclude etc/machine-id etc`)
}

// resetMachine stops the agent and all of a program's units, deletes the profile's certificates,
// and restores /etc. The host keeps its login key.
func (h *testHost) resetMachine(profile, unit string) {
	h.T.Helper()
	h.runScript(`systemctl stop omen-agent.service "$2.s*" "$2@*"; systemctl reset-failed
		rm -rf "/var/lib/omen-agent/$1" /run/omen-agent/*
		find /etc | sort | comm -13 /root/etc.list - | grep -vx /etc/omen-agent/login.key | xargs -r -d '\n' rm -rf
		tar -C / -xf /root/etc.tar`, profile, unitStem(unit))
}

// unitStem returns the name of a unit without its instance and type suffix.
func unitStem(unit string) string {
	stem, _, _ := strings.Cut(strings.TrimSuffix(unit, ".service"), "@")
	return stem
}

// runScript runs a shell script in the container, and fails the test if the script fails. An empty
// script is skipped.
func (h *testHost) runScript(text string, args ...string) {
	h.T.Helper()
	if text != "" {
		const variables = "PG=$(ls /usr/lib/postgresql 2>/dev/null) || true\n"
		h.MustRun(append([]string{"sh", "-ec", variables + text, "sh"}, args...)...)
	}
}

// A deploymentRun is the state of one deployment while it is tested on a host.
type deploymentRun struct {
	*testHost
	deployment
	profile         string
	resolvedProfile profileInfo // profile on this host, with the deployment's overrides
	serviceConfig   string      // body of the [certificate.service] table
}

func (h *testHost) runDeployment(row profileTest, d deployment) {
	h.runScript(d.prepareScript)
	r := &deploymentRun{testHost: h, deployment: d, profile: row.profile}
	r.resolveProfile()
	defer h.resetMachine(row.profile, r.resolvedProfile.Unit)
	defer h.runScript(d.cleanupScript)
	defer r.logOnFailure()

	if row.notApplicable[twoInstances] == reasonNoTemplate {
		h.runScript(`! test -e "/lib/systemd/system/$1@.service"`, unitStem(r.resolvedProfile.Unit))
	}
	r.writeConfig("")
	h.MustRun("systemctl", "daemon-reload")
	if slices.Contains(d.covers, earlierCert) {
		r.replaceEarlierCertificate()
	} else {
		r.installFirstCertificate()
	}
	r.waitUntilInstalledIsServed()
	h.runScript(d.afterFirstCertScript)
	if len(d.wantFailure) > 0 {
		r.failAndFollowHint()
	}
	r.renewTwice()
	h.runScript(d.finalCheck)
	if journal := h.Output("journalctl", "-b", "-o", "verbose", "-u", "omen-agent*"); strings.Contains(journal, testPassword) {
		h.T.Error("a password is in the journal")
	}
}

func (r *deploymentRun) logOnFailure() {
	if r.T.Failed() {
		r.T.Log(r.Output("journalctl", "-b", "-o", "cat", "-n", "25", "-u", unitStem(r.resolvedProfile.Unit)+"*"))
	}
}

// resolveProfile looks up the profile and applies the deployment's overrides.
func (r *deploymentRun) resolveProfile() {
	r.resolvedProfile = r.lookupProfile(r.profile)
	if r.unit != "" {
		r.resolvedProfile.Unit = r.unit
		r.serviceConfig += fmt.Sprintf("unit = %q\n", r.unit)
	}
	if r.probe != "" {
		r.resolvedProfile.Probe = r.probe
		r.serviceConfig += fmt.Sprintf("probe = %q\n", r.probe)
	}
}

// writeConfig writes agent.toml, adding the extra lines to its [[certificate]] table.
func (r *deploymentRun) writeConfig(extra string) {
	head, _, _ := strings.Cut(r.Env.Auth.AgentTOML(nil), "[keylime]")
	r.writeAgentConfig(fmt.Sprintf("%s\n[[certificate]]\nname = %q\nprofile = %[2]q\n%s\n[certificate.service]\n%s", head, r.profile, extra, r.serviceConfig))
}

// addConfigLines adds lines to the program's configuration, and runs hardenScript.
func (r *deploymentRun) addConfigLines(lines string) {
	add := r.addScript
	if i := slices.IndexFunc(programSetups, func(p programSetup) bool { return p.profile == r.profile }); add == "" && i >= 0 {
		add = r.describeProgram(r.profile, programSetups[i].addScript).AddConfig
	}
	if i := slices.IndexFunc(scenarios.Programs(), func(p scenarios.Program) bool { return p.Profile == r.profile }); add == "" && i >= 0 {
		add = strings.ReplaceAll(scenarios.Programs()[i].AddConfig, "/15/", "/$PG/")
	}
	introduction, _, _ := strings.Cut(r.resolvedProfile.Add, "\n")
	r.runScript(add, lines, introduction)
	r.runScript(r.hardenScript)
}

// runPrintedReload runs the reload or restart command that the agent printed in output.
func (r *deploymentRun) runPrintedReload(output string) {
	r.T.Helper()
	r.runPrintedCommand(output, `systemctl re(?:load|start) \S+\.service`)
}

func (r *deploymentRun) installFirstCertificate() {
	r.MustRun("systemctl", "start", r.resolvedProfile.Unit)
	output := r.renew()
	_, lines, _ := strings.Cut(r.resolvedProfile.Add, "\n")
	r.addConfigLines(lines)
	r.runPrintedReload(output)
}

// replaceEarlierCertificate starts the program with a self-signed certificate from a different
// directory. The agent must leave that certificate in service until the operator changes the
// program's configuration.
func (r *deploymentRun) replaceEarlierCertificate() {
	dir := r.resolvedProfile.Folder + ".old"
	r.writeSelfSigned(dir)
	_, lines, _ := strings.Cut(r.resolvedProfile.Add, "\n")
	r.addConfigLines(strings.ReplaceAll(lines, r.resolvedProfile.Folder, dir))
	r.MustRun("systemctl", "restart", r.resolvedProfile.Unit)
	servesEarlier := func(ctx context.Context) error {
		_, err := r.Env.Network.ServedCertificate(ctx, r.resolvedProfile.Probe)
		if !errors.As(err, new(x509.UnknownAuthorityError)) {
			return errors.Join(errors.New("the earlier certificate is not served"), err)
		}
		return nil
	}
	r.waitFor(servesEarlier)

	output := r.renew()
	if !strings.Contains(output, "not verified") || !strings.Contains(output, r.wantHint) {
		r.T.Fatalf("renew does not say what is left to do:\n%s", output)
	}
	r.waitFor(servesEarlier)
	if r.switchOverScript != "" {
		r.runScript(r.switchOverScript)
	} else {
		r.runScript(`grep -rlF "$1" /etc | xargs sed -i "s|$1|$2|g"`, dir, r.resolvedProfile.Folder)
	}
	r.runPrintedReload(output)
}

// writeSelfSigned writes a self-signed RSA certificate to dir, using the same file names as the
// agent.
func (r *deploymentRun) writeSelfSigned(dir string) {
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
		must.OK(r.T, r.container.RootFS().WriteFile(dir+"/"+file, text))
	}
}

// renew runs a renewal that must succeed, and returns its output.
func (r *deploymentRun) renew() string {
	r.T.Helper()
	output := r.MustRun("omen-agent", "renew")
	if strings.Contains(output, testPassword) {
		r.T.Errorf("renew prints a password:\n%s", output)
	}
	return output
}

// failAndFollowHint checks that a renewal fails with a useful message, and then applies the fix
// that the message suggests.
func (r *deploymentRun) failAndFollowHint() {
	const restart = `action = "restart"`
	before := r.waitUntilInstalledIsServed()
	raw, err := r.Run(r.Context, "omen-agent", "renew")
	output := string(raw)
	r.T.Log(output)
	if err == nil {
		r.T.Fatal("the renewal did not fail")
	}
	if usesExecReload := r.profile == "caddy"; strings.Contains(output, restart) == usesExecReload {
		r.T.Error("only the failure of a profile's own command may suggest a restart, and it must")
	}
	for _, text := range r.wantFailure {
		if !strings.Contains(output, text) {
			r.T.Errorf("the failure does not mention %s", text)
		}
	}
	if strings.Contains(output, "journalctl -u omen-agent-reload") || strings.Contains(output, testPassword) {
		r.T.Error("the failure names a journal that lacks the command's output, or a password")
	}
	if !r.waitUntilInstalledIsServed().Equal(before) {
		r.T.Error("the previous certificate is not in service")
	}
	if r.fixScript != "" {
		r.runScript(r.fixScript)
		return
	}
	r.serviceConfig += restart + "\n"
	r.resolvedProfile.Action = "restart"
	r.writeConfig("")
}

// renewTwice renews once manually and once through omen-agent.service. The program may be restarted
// only if the profile's action is "restart".
func (r *deploymentRun) renewTwice() {
	first := r.waitUntilInstalledIsServed()
	invocation := r.UnitProperty(r.resolvedProfile.Unit, "InvocationID")
	if output := r.renew(); strings.Contains(output, "not verified") {
		r.T.Errorf("the renewal is not verified:\n%s", output)
	}
	second := r.waitUntilInstalledIsServed()

	r.writeConfig(`ttl = "12h"`) // a configuration change triggers an immediate renewal
	r.MustRun("systemctl", "start", debian.AgentService)
	filter := "_SYSTEMD_INVOCATION_ID=" + r.UnitProperty(debian.AgentService, "InvocationID")
	r.waitFor(func(context.Context) error {
		if journal := r.Output("journalctl", "-o", "cat", filter); !strings.Contains("\n"+journal, "\nrenewed") {
			return fmt.Errorf("the service has not renewed:\n%s", journal)
		}
		return nil
	})
	third := r.waitUntilInstalledIsServed()

	if second.Equal(first) || third.Equal(second) {
		r.T.Error("a renewal did not replace the certificate")
	}
	if r.resolvedProfile.Action != "restart" && r.UnitProperty(r.resolvedProfile.Unit, "InvocationID") != invocation {
		r.T.Error("the program was restarted")
	}
}

// waitUntilInstalledIsServed waits until the program presents the installed certificate, and
// returns that certificate.
func (r *deploymentRun) waitUntilInstalledIsServed() *x509.Certificate {
	r.T.Helper()
	block, _ := pem.Decode([]byte(r.MustRun("cat", r.resolvedProfile.Folder+"/"+r.profile+".crt")))
	if block == nil {
		r.T.Fatal("no certificate is installed")
	}
	installed, err := x509.ParseCertificate(block.Bytes)
	must.OK(r.T, err)
	for _, address := range strings.Fields(r.resolvedProfile.Probe + " " + r.secondAddress) {
		r.waitFor(func(ctx context.Context) error {
			served, err := r.Env.Network.ServedCertificate(ctx, address)
			if err == nil && !served.Equal(installed) {
				return fmt.Errorf("%s serves %x, but %x is installed", address, served.SerialNumber, installed.SerialNumber)
			}
			return err
		})
	}
	return installed
}

func (r *deploymentRun) waitFor(condition func(context.Context) error) {
	r.T.Helper()
	wait.ForSuccess(r.T, 3*time.Minute, condition)
}
