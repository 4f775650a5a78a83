// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nspawn"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/tpmsim"
)

const (
	autoUnsealUnit = "omen-auto-unseal.service"
	sharesFile     = "/var/lib/omen/auto-unseal.json"
	// softwareTPMDropIn lets the unit's sandbox reach the swtpm socket. test/vm tests the unit
	// without this drop-in.
	softwareTPMDropIn  = "[Service]\nRestrictAddressFamilies=AF_UNIX\nReadWritePaths=" + nspawn.TPMDir + "\n"
	wrongSharesPipe    = "for x in 1 2; do printf '%064d0%d\\n' $x $x; done | "
	correctSharesPipe  = "grep Key /root/paper | "
	manualUnsealScript = "for key in $(head -2 /root/paper | cut -d: -f2); do bao operator unseal $key; done"
)

// A baoServer is a container with OpenBao and the omen package. OpenBao runs as secrets.service
// instead of its default unit.
type baoServer struct {
	*debian.Host
	container *nspawn.Container
	tpm       *tpmsim.TPM
}

// TestAutoUnsealLifecycle sets up auto-unseal and finally turns it off. In between, it tests
// restarts, failures, a rotation of the key shares, and package removal.
func TestAutoUnsealLifecycle(t *testing.T) {
	runtime.LockOSThread() // the container is killed when this thread exits
	s := newBaoServer(t)
	s.checkFirstSetup()
	s.checkUnsealsAfterEachStart()
	s.checkImpostorGetsNoShares()
	s.checkFailedSetupKeepsShares()
	s.checkBrokenConfigHint()
	s.checkShareRotation()
	s.checkPackageRemoval()

	t.Log("--off")
	s.mustShell(correctSharesPipe + "omen auto-unseal --yes --unit secrets --tpm " + s.tpmDevice())
	s.wantOutput("omen auto-unseal --off --yes", "unseal OpenBao manually")
	s.wantNoLeftovers()
	s.wantOutput("omen auto-unseal --off", "unseal OpenBao manually")
	s.mustShell("bao status; systemctl reset-failed secrets; systemctl restart secrets")
	s.wantSealed()
}

func (s *baoServer) checkFirstSetup() {
	s.T.Log("first setup")
	s.wantFailure("omen auto-unseal", "OpenBao is not initialized")
	s.mustShell("bao operator init -key-shares=3 -key-threshold=2 >/root/init; grep 'Unseal Key' /root/init >/root/paper")
	s.wantFailure("omen auto-unseal", "this machine has no TPM 2.0 (/dev/tpmrm0), so OpenBao stays sealed", "bao operator unseal")
	s.mustShell(manualUnsealScript)
	s.retryShell("sed -n 's/^Initial Root Token: //p' /root/init | bao login -no-print -")
	s.wantFailure("omen auto-unseal --tpm "+s.tpmDevice(), "OpenBao is not running as openbao.service", "--unit NAME")
	s.checkInterruptedSetup()
	output := s.wantFailure(wrongSharesPipe+"omen auto-unseal --yes --unit secrets --tpm "+s.tpmDevice(), "these key shares do not unseal OpenBao", "OpenBao is sealed")
	output = s.wantFailure(correctSharesPipe+restOfLineAfter(output, "enter the key shares again: ")+" --yes", "OpenBao is unsealed now, but will not unseal itself")
	// The unit fails with a TPM error, because its sandbox hides the swtpm socket.
	s.retryShell("journalctl" + restOfLineAfter(output, "for the cause, run: journalctl") + " | grep 'TPM'")
	must.OK(s.T, s.container.RootFS().WriteFile("/usr/local/lib/systemd/system/"+autoUnsealUnit+".d/test.conf", softwareTPMDropIn))
	s.retryShell("bao token lookup")
	s.wantOutput(correctSharesPipe+"omen --output json auto-unseal --yes", `"restarted": true`)
	s.wantUnsealed()
	s.wantOutput("stat -c %a /var/lib/omen "+sharesFile, "700\n600")
	s.wantOutput("cat "+sharesFile, `"127.0.0.1:8200"`)
}

// checkInterruptedSetup sends SIGINT to "omen auto-unseal" just after that command has restarted
// OpenBao. It then follows the printed hint.
func (s *baoServer) checkInterruptedSetup() {
	s.mustShell(`mkdir /root/ctrl-c; cd /root/ctrl-c
		printf '#!/bin/sh\n/usr/bin/systemctl "$@" && { [ $1 != restart ] || { kill -INT $PPID; exec sleep 600; }; }' >systemctl; chmod +x systemctl`)
	output := s.wantFailure(correctSharesPipe+"PATH=/root/ctrl-c:$PATH omen auto-unseal --yes --unit secrets --tpm "+s.tpmDevice(), `OpenBao may be sealed (check with "bao status`)
	statusCommand, _, _ := strings.Cut(restOfLineAfter(output, `may be sealed (check with "`), `"`)
	s.wantFailure(statusCommand+" | tr -s ' '; exit ${PIPESTATUS[0]}", "Sealed true")
	s.mustShell(manualUnsealScript)
	s.retryShell("bao token lookup")
}

// checkBrokenConfigHint adds a syntax error to OpenBao's configuration, so that "omen auto-unseal"
// fails to restart OpenBao. It then follows the printed hints.
func (s *baoServer) checkBrokenConfigHint() {
	s.T.Log("OpenBao fails to restart")
	s.retryShell("bao token lookup")
	s.mustShell("echo '{' >>/etc/openbao/openbao.hcl")
	output := s.wantFailure(correctSharesPipe+"omen auto-unseal --yes", `OpenBao is unreachable. For the cause, run "journalctl`)
	journalCommand, _, _ := strings.Cut(restOfLineAfter(output, `For the cause, run "`), `"`)
	s.retryShell(journalCommand + " | grep 'error loading configuration'")
	s.mustShell("sed -i '$d' /etc/openbao/openbao.hcl")
	s.restartOpenBao()
	s.wantUnsealed()
	s.retryShell("bao token lookup")
	s.wantOutput(correctSharesPipe+restOfLineAfter(output, "enter the key shares again: ")+" --yes", "will be unsealed automatically")
}

func (s *baoServer) checkUnsealsAfterEachStart() {
	s.T.Log("power loss")
	must.OK(s.T, s.container.PowerOff())
	must.OK(s.T, s.tpm.Reboot())
	must.OK(s.T, s.container.Boot(s.Context))
	s.wantUnsealed()
	for _, script := range []string{
		"systemctl restart secrets",
		"kill -9 $(systemctl show --value -p MainPID secrets)",
		"kill -TERM $(systemctl show --value -p MainPID secrets); while systemctl -q is-active secrets; do sleep 0.1; done; systemctl start secrets",
	} {
		s.T.Log(script)
		before := s.UnitProperty(autoUnsealUnit, "InvocationID")
		s.mustShell("systemctl reset-failed secrets; " + script)
		s.retryShell("test \"$(systemctl show --value -p InvocationID " + autoUnsealUnit + ")\" != " + before)
		s.wantUnsealed()
	}
	s.T.Log("a manual seal lasts until the next start, even across an upgrade of omen")
	s.retryShell("bao operator seal")
	if output := s.mustShell("systemctl start secrets; dpkg -i /root/omen.deb"); strings.Contains(output, "unseal OpenBao manually") {
		s.T.Errorf("unexpected output from the upgrade: %s", output)
	}
	s.wantSealed()
	s.restartOpenBao()
	s.wantUnsealed()
}

// checkImpostorGetsNoShares checks that key shares are not sent to a second OpenBao that runs in a
// different unit, with the same port, user, key and data. Meanwhile the real unit is active but
// does not listen, like a Type=simple unit that has just started.
func (s *baoServer) checkImpostorGetsNoShares() {
	s.T.Log("a different unit listens on OpenBao's port")
	const dropIn = "/run/systemd/system/secrets.service.d"
	s.mustShell(`systemctl stop secrets; mkdir -p ` + dropIn + `
		printf '[Service]\nType=simple\nExecStart=\nExecStart=/usr/bin/sleep 600\n' >` + dropIn + `/idle.conf; systemctl daemon-reload
		systemd-run --unit impostor --uid openbao --service-type notify /usr/bin/bao server -config=/etc/openbao/openbao.hcl`)
	s.restartOpenBao()
	s.WaitForJournal(autoUnsealUnit, "does not belong to secrets.service")
	s.wantSealed()
	// "bao status" exits with 2 while OpenBao is sealed. "0/2" means that no share was submitted.
	s.wantOutput("bao status || true", "0/2")
	s.mustShell("systemctl stop impostor secrets; rm -r " + dropIn + "; systemctl daemon-reload")
	s.restartOpenBao()
	s.wantUnsealed()
}

func (s *baoServer) checkFailedSetupKeepsShares() {
	s.T.Log("wrong shares or a killed run do not replace the stored shares")
	before := s.mustShell("cat " + sharesFile)
	s.retryShell("bao token lookup")
	s.wantFailure(wrongSharesPipe+"omen auto-unseal --yes", "these key shares do not unseal OpenBao", "the previous key shares are still stored")
	s.wantUnsealed()
	s.retryShell("bao token lookup")
	s.mustShell(`mkdir /root/kills; printf '#!/bin/sh\n/usr/bin/systemctl "$@" && { [ $1 != restart ] || kill -9 $PPID; }' >/root/kills/systemctl; chmod +x /root/kills/*`)
	s.wantFailure(correctSharesPipe+"PATH=/root/kills:$PATH omen auto-unseal --yes", "Killed")
	s.wantUnsealed()
	if s.mustShell("cat "+sharesFile) != before {
		s.T.Error("the stored shares were replaced")
	}
}

func (s *baoServer) checkShareRotation() {
	s.T.Log("rotated shares")
	s.retryShell("bao token lookup")
	s.mustShell(`nonce=$(bao write -field=nonce sys/rotate/root/init secret_shares=3 secret_threshold=2)
		for key in $(head -2 /root/paper | cut -d: -f2); do bao operator rotate-keys -nonce=$nonce $key; done >/root/rotated
		grep '^Key [0-9]' /root/rotated >/root/paper`)
	s.restartOpenBao()
	s.followRecoveryHint("the key shares were changed", "enter the current key shares")

	s.T.Log("a cleared TPM")
	must.OK(s.T, s.tpm.Clear())
	s.restartOpenBao()
	s.followRecoveryHint("the key shares were sealed to another TPM", "set up auto-unseal again")
}

// followRecoveryHint waits until the auto-unseal unit logs the given failure and advice, and then
// runs the command from its hint.
func (s *baoServer) followRecoveryHint(failure, advice string) {
	s.T.Helper()
	s.WaitForJournal(autoUnsealUnit, failure)
	s.WaitForJournal(autoUnsealUnit, "hint: "+advice+": omen auto-unseal\n")
	s.wantSealed()
	s.wantOutput("bao status || true", "0/2")
	s.mustShell(correctSharesPipe + "omen auto-unseal --yes")
	s.restartOpenBao()
	s.wantUnsealed()
}

func (s *baoServer) checkPackageRemoval() {
	for _, removal := range []string{
		"dpkg --remove omen",
		"{ dpkg --remove omen; rpm -i --nodeps /root/packages/omen-[0-9]*$(uname -m).rpm; } >/dev/null 2>&1; rpm -e --nodeps omen",
	} {
		s.T.Log(removal)
		s.wantOutput(removal, "You will have to unseal OpenBao manually after its next restart")
		s.mustShell("bao status")
		s.restartOpenBao()
		s.wantSealed()
		s.mustShell("dpkg -i /root/omen.deb")
		s.restartOpenBao()
		s.wantUnsealed()
	}
	s.mustShell("dpkg --purge omen")
	s.wantNoLeftovers()
	s.mustShell("dpkg -i /root/omen.deb")
	s.retryShell("bao token lookup")
}

func newBaoServer(t *testing.T) *baoServer {
	t.Helper()
	s := &baoServer{Host: &debian.Host{T: t, Context: context.WithoutCancel(t.Context()), Timeout: 3 * time.Minute}, tpm: tpmsim.Start(t)}
	tools, err := testnet.FindTools()
	must.OK(s.T, err)
	bao, err := baotest.FindBao()
	must.OK(s.T, err)
	s.container = &nspawn.Container{
		ReadOnlyBinds: []string{bao + ":/usr/bin/bao", filepath.Join(tools.Module, "dist/out") + ":/root/packages"},
		WritableBinds: []string{nspawn.TPMBind(s.tpm)},
	}
	s.Machine = s.container
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Output("journalctl", "--no-pager", "-b", "-n", "60", "-u", autoUnsealUnit, "-u", "secrets"))
		}
		must.OK(s.T, s.container.Remove())
	})
	must.OK(s.T, s.container.Unpack(s.Context, tools.Module))
	root := s.container.RootFS()
	must.OK(s.T, root.InstallOpenBao(s.Context, "secrets.service", s.Timeout))
	must.OK(s.T, root.InstallPackage(s.Context, tools, "omen"))
	must.OK(s.T, s.container.Boot(s.Context))
	return s
}

func (s *baoServer) tpmDevice() string { return nspawn.TPMDevice(s.tpm) }

// restOfLineAfter returns the text between the first occurrence of marker in output and the end of
// that line.
func restOfLineAfter(output, marker string) string {
	return strings.TrimPrefix(regexp.MustCompile(regexp.QuoteMeta(marker)+".*").FindString(output), marker)
}

func (s *baoServer) tryShell(script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.Context, s.Timeout)
	defer cancel()
	output, err := s.Run(ctx, "bash", "-ec", debian.OpenBaoExports+"; "+script+"\nexit")
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, output)
	}
	return string(output), err
}

func (s *baoServer) mustShell(script string) string {
	s.T.Helper()
	output, err := s.tryShell(script)
	must.OK(s.T, err)
	return output
}

func (s *baoServer) wantOutput(script, want string) {
	s.T.Helper()
	if output := s.mustShell(script); !strings.Contains(output, want) {
		s.T.Fatalf("output of %s does not contain %q:\n%s", script, want, output)
	}
}

func (s *baoServer) wantFailure(script string, wants ...string) string {
	s.T.Helper()
	output, err := s.tryShell(script)
	for _, want := range wants {
		if err == nil || !strings.Contains(output, want) {
			s.T.Fatalf("%s does not fail with %q: %v\n%s", script, want, err, output)
		}
	}
	s.T.Log(output)
	return output
}

func (s *baoServer) retryShell(script string) {
	s.T.Helper()
	s.mustShell("until " + script + "; do sleep 0.5; done >/dev/null 2>&1")
}

func (s *baoServer) restartOpenBao() {
	s.T.Helper()
	s.mustShell("systemctl reset-failed secrets; systemctl restart secrets")
}

func (s *baoServer) wantUnsealed() {
	s.T.Helper()
	s.retryShell("systemctl is-active " + autoUnsealUnit)
	s.mustShell("bao status")
}

// wantSealed waits until systemd has no pending jobs, and checks that OpenBao is still sealed.
func (s *baoServer) wantSealed() {
	s.T.Helper()
	s.retryShell(`test -z "$(systemctl list-jobs --no-legend)"`)
	s.wantOutput("bao status >/dev/null || echo code $?", "code 2")
}

func (s *baoServer) wantNoLeftovers() {
	s.T.Helper()
	if leftovers := s.mustShell("find /etc/systemd /var/lib -maxdepth 3 -name 'omen-auto*' -o -name omen"); leftovers != "" {
		s.T.Errorf("leftover files:\n%s", leftovers)
	}
}
