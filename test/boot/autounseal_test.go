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
	autoUnseal = "omen-auto-unseal.service"
	keptShares = "/var/lib/omen/auto-unseal.json"
	// softwareTPM opens the unit's sandbox for a socket. test/vm has it as it is shipped.
	softwareTPM = "[Service]\nRestrictAddressFamilies=AF_UNIX\nReadWritePaths=" + nspawn.TPMDir + "\n"
	wrongShares = "for x in 1 2; do printf '%064d0%d\\n' $x $x; done | "
	rightShares = "grep Key /root/paper | "
	byHand      = "for key in $(head -2 /root/paper | cut -d: -f2); do bao operator unseal $key; done"
)

// A baoServer is a machine with OpenBao and the package omen. OpenBao's unit has a name of its own.
type baoServer struct {
	*debian.Host
	container *nspawn.Container
	tpm       *tpmsim.TPM
}

// TestAutoUnseal is the life of a machine whose OpenBao opens itself.
func TestAutoUnseal(t *testing.T) {
	runtime.LockOSThread() // the container ends with this thread
	s := newBaoServer(t)
	s.begin()
	s.starts()
	s.impostor()
	s.mistakes()
	s.doesNotStart()
	s.rotation()
	s.packages()

	t.Log("--off")
	s.types(rightShares + "omen auto-unseal --yes --unit secrets --tpm " + s.device())
	s.says("omen auto-unseal --off", "waits for people")
	s.wantTidy()
	s.says("omen auto-unseal --off", "waits for people")
	s.types("bao status; systemctl reset-failed secrets; systemctl restart secrets")
	s.wantSealed()
}

func (s *baoServer) begin() {
	s.T.Log("the first time")
	s.fails("omen auto-unseal", "OpenBao is not initialized", "bao operator init")
	s.types("bao operator init -key-shares=3 -key-threshold=2 >/root/init; grep 'Unseal Key' /root/init >/root/paper")
	s.fails("omen auto-unseal", "this machine has no TPM 2.0 (/dev/tpmrm0): OpenBao goes on waiting for key shares", "bao operator unseal")
	s.types(byHand)
	s.eventually("sed -n 's/^Initial Root Token: //p' /root/init | bao login -no-print -")
	s.fails("omen auto-unseal --tpm "+s.device(), "OpenBao does not run as openbao.service", "--unit NAME")
	s.interrupted()
	said := s.fails(wrongShares+"omen auto-unseal --yes --unit secrets --tpm "+s.device(), "these key shares do not open OpenBao", "OpenBao is sealed")
	said = s.fails(rightShares+hinted(said, "enter them again: ")+" --yes", "OpenBao is open, but will not open itself")
	s.eventually("journalctl" + hinted(said, "read why: journalctl") + " | grep 'TPM'") // the sandbox hides the socket
	must.OK(s.T, s.container.RootFS().Write("/usr/local/lib/systemd/system/"+autoUnseal+".d/test.conf", softwareTPM))
	s.eventually("bao token lookup")
	s.says(rightShares+"omen --output json auto-unseal --yes", `"restarted": true`)
	s.wantOpen()
	s.says("stat -c %a /var/lib/omen "+keptShares, "700\n600")
	s.says("cat "+keptShares, `"127.0.0.1:8200"`)
}

// interrupted presses Ctrl-C when OpenBao has been restarted.
func (s *baoServer) interrupted() {
	s.types(`mkdir /root/ctrl-c; cd /root/ctrl-c
		printf '#!/bin/sh\n/usr/bin/systemctl "$@" && { [ $1 != restart ] || { kill -INT $PPID; exec sleep 600; }; }' >systemctl; chmod +x systemctl`)
	said := s.fails(rightShares+"PATH=/root/ctrl-c:$PATH omen auto-unseal --yes --unit secrets --tpm "+s.device(), "OpenBao may be sealed (bao status")
	status, _, _ := strings.Cut(hinted(said, "may be sealed ("), ")")
	s.fails(status+" | tr -s ' '; exit ${PIPESTATUS[0]}", "Sealed true")
	s.types(byHand)
	s.eventually("bao token lookup")
}

// doesNotStart has a mistake in OpenBao's configuration, which the restart brings out.
func (s *baoServer) doesNotStart() {
	s.T.Log("OpenBao does not start again")
	s.eventually("bao token lookup")
	s.types("echo '{' >>/etc/openbao/openbao.hcl")
	said := s.fails(rightShares+"omen auto-unseal --yes", "OpenBao does not answer (journalctl")
	log, _, _ := strings.Cut(hinted(said, "does not answer ("), " says why")
	s.eventually(log + " | grep 'error loading configuration'")
	s.types("sed -i '$d' /etc/openbao/openbao.hcl")
	s.restart()
	s.wantOpen()
	s.eventually("bao token lookup")
	s.says(rightShares+hinted(said, "enter them again: ")+" --yes", "will open itself")
}

func (s *baoServer) starts() {
	s.T.Log("a power cut")
	must.OK(s.T, s.container.Cut())
	must.OK(s.T, s.tpm.Reboot())
	must.OK(s.T, s.container.Boot(s.Context))
	s.wantOpen()
	for _, line := range []string{
		"systemctl restart secrets",
		"kill -9 $(systemctl show --value -p MainPID secrets)",
		"kill -TERM $(systemctl show --value -p MainPID secrets); while systemctl -q is-active secrets; do sleep 0.1; done; systemctl start secrets",
	} {
		s.T.Log(line)
		before := s.Show(autoUnseal, "InvocationID")
		s.types("systemctl reset-failed secrets; " + line)
		s.eventually("test \"$(systemctl show --value -p InvocationID " + autoUnseal + ")\" != " + before)
		s.wantOpen()
	}
	s.T.Log("bao operator seal holds until the next start, also over an upgrade of omen")
	s.eventually("bao operator seal")
	if said := s.types("systemctl start secrets; dpkg -i /root/omen.deb"); strings.Contains(said, "waits for people") {
		s.T.Errorf("an upgrade says: %s", said)
	}
	s.wantSealed()
	s.restart()
	s.wantOpen()
}

// impostor runs a second OpenBao at the port, with the same user, key and data, in another unit.
// OpenBao's own unit counts as active meanwhile, as one with Type=simple does before it listens.
func (s *baoServer) impostor() {
	s.T.Log("another unit at OpenBao's port")
	const dropIn = "/run/systemd/system/secrets.service.d"
	s.types(`systemctl stop secrets; mkdir -p ` + dropIn + `
		printf '[Service]\nType=simple\nExecStart=\nExecStart=/usr/bin/sleep 600\n' >` + dropIn + `/idle.conf; systemctl daemon-reload
		systemd-run --unit impostor --uid openbao --service-type notify /usr/bin/bao server -config=/etc/openbao/openbao.hcl`)
	s.restart()
	s.Await(autoUnseal, "does not belong to secrets.service")
	s.wantSealed()
	s.says("bao status || true", "0/2") // bao status exits with 2 while sealed; no share has arrived
	s.types("systemctl stop impostor secrets; rm -r " + dropIn + "; systemctl daemon-reload")
	s.restart()
	s.wantOpen()
}

func (s *baoServer) mistakes() {
	s.T.Log("wrong shares, and a run that is killed, leave the kept ones")
	before := s.types("cat " + keptShares)
	s.eventually("bao token lookup")
	s.fails(wrongShares+"omen auto-unseal --yes", "these key shares do not open OpenBao", "the previous key shares are still kept")
	s.wantOpen()
	s.eventually("bao token lookup")
	s.types(`mkdir /root/kills; printf '#!/bin/sh\n/usr/bin/systemctl "$@" && { [ $1 != restart ] || kill -9 $PPID; }' >/root/kills/systemctl; chmod +x /root/kills/*`)
	s.fails(rightShares+"PATH=/root/kills:$PATH omen auto-unseal --yes", "Killed")
	s.wantOpen()
	if s.types("cat "+keptShares) != before {
		s.T.Error("the kept shares were replaced")
	}
}

func (s *baoServer) rotation() {
	s.T.Log("rotated shares")
	s.eventually("bao token lookup")
	s.types(`nonce=$(bao write -field=nonce sys/rotate/root/init secret_shares=3 secret_threshold=2)
		for key in $(head -2 /root/paper | cut -d: -f2); do bao operator rotate-keys -nonce=$nonce $key; done >/root/rotated
		grep '^Key [0-9]' /root/rotated >/root/paper`)
	s.restart()
	s.mend("the key shares were changed")

	s.T.Log("a cleared TPM")
	must.OK(s.T, s.tpm.Clear())
	s.restart()
	s.mend("the key shares were kept by another TPM")
}

// mend waits for a failure of the unit, and types its hint.
func (s *baoServer) mend(failure string) {
	s.T.Helper()
	s.Await(autoUnseal, failure)
	s.Await(autoUnseal, "hint: run omen auto-unseal\n")
	s.wantSealed()
	s.says("bao status || true", "0/2")
	s.types(rightShares + "omen auto-unseal --yes")
	s.restart()
	s.wantOpen()
}

func (s *baoServer) packages() {
	for _, removal := range []string{
		"dpkg --remove omen",
		"{ dpkg --remove omen; rpm -i --nodeps /root/packages/omen-[0-9]*$(uname -m).rpm; } >/dev/null 2>&1; rpm -e --nodeps omen",
	} {
		s.T.Log(removal)
		s.says(removal, "OpenBao waits for people to enter key shares again after its next start")
		s.types("bao status")
		s.restart()
		s.wantSealed()
		s.types("dpkg -i /root/omen.deb")
		s.restart()
		s.wantOpen()
	}
	s.types("dpkg --purge omen")
	s.wantTidy()
	s.types("dpkg -i /root/omen.deb")
	s.eventually("bao token lookup")
}

func newBaoServer(t *testing.T) *baoServer {
	t.Helper()
	s := &baoServer{Host: &debian.Host{T: t, Context: context.WithoutCancel(t.Context()), Patience: 3 * time.Minute}, tpm: tpmsim.Start(t)}
	tools, err := testnet.FindTools()
	must.OK(s.T, err)
	bao, err := baotest.FindBao()
	must.OK(s.T, err)
	s.container = &nspawn.Container{
		Binds:    []string{bao + ":/usr/bin/bao", filepath.Join(tools.Module, "dist/out") + ":/root/packages"},
		Writable: []string{nspawn.TPMBind(s.tpm)},
	}
	s.Machine = s.container
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.Inside("journalctl", "--no-pager", "-b", "-n", "60", "-u", autoUnseal, "-u", "secrets"))
		}
		must.OK(s.T, s.container.Remove())
	})
	must.OK(s.T, s.container.Unpack(s.Context, tools.Module))
	root := s.container.RootFS()
	must.OK(s.T, root.LayOpenBao(s.Context, "secrets.service", s.Patience))
	must.OK(s.T, root.InstallPackage(s.Context, tools, "omen"))
	must.OK(s.T, s.container.Boot(s.Context))
	return s
}

func (s *baoServer) device() string { return nspawn.TPMDevice(s.tpm) }

// hinted is the rest of the line that has these words.
func hinted(said, words string) string {
	return strings.TrimPrefix(regexp.MustCompile(regexp.QuoteMeta(words)+".*").FindString(said), words)
}

func (s *baoServer) shell(line string) (string, error) {
	ctx, cancel := context.WithTimeout(s.Context, s.Patience)
	defer cancel()
	said, err := s.Run(ctx, "bash", "-ec", debian.OpenBaoProfile+"; "+line+"\nexit")
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", line, err, said)
	}
	return string(said), err
}

func (s *baoServer) types(line string) string {
	s.T.Helper()
	said, err := s.shell(line)
	must.OK(s.T, err)
	return said
}

func (s *baoServer) says(line, want string) {
	s.T.Helper()
	if said := s.types(line); !strings.Contains(said, want) {
		s.T.Fatalf("%s does not say %q:\n%s", line, want, said)
	}
}

func (s *baoServer) fails(line string, wants ...string) string {
	s.T.Helper()
	said, err := s.shell(line)
	for _, want := range wants {
		if err == nil || !strings.Contains(said, want) {
			s.T.Fatalf("%s does not fail with %q: %v\n%s", line, want, err, said)
		}
	}
	s.T.Log(said)
	return said
}

func (s *baoServer) eventually(line string) {
	s.T.Helper()
	s.types("until " + line + "; do sleep 0.5; done >/dev/null 2>&1")
}

func (s *baoServer) restart() {
	s.T.Helper()
	s.types("systemctl reset-failed secrets; systemctl restart secrets")
}

func (s *baoServer) wantOpen() {
	s.T.Helper()
	s.eventually("systemctl is-active " + autoUnseal)
	s.types("bao status")
}

// wantSealed wants it sealed when systemd has nothing left to do.
func (s *baoServer) wantSealed() {
	s.T.Helper()
	s.eventually(`test -z "$(systemctl list-jobs --no-legend)"`)
	s.says("bao status >/dev/null || echo code $?", "code 2")
}

func (s *baoServer) wantTidy() {
	s.T.Helper()
	if left := s.types("find /etc/systemd /var/lib -maxdepth 3 -name 'omen-auto*' -o -name omen"); left != "" {
		s.T.Errorf("these are left:\n%s", left)
	}
}
