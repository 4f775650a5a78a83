// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/tpm"
)

const (
	renewLine  = "omen-agent renew"
	statusLine = "omen-agent status"
	checkLine  = "omen-agent config check"
	unsealLine = "omen-agent unseal"
)

// The hints about installed certificates repair them.
func TestHintsForCertificates(t *testing.T) {
	playHints(t, []hintRow{
		{"damage", hintsForDamage},
		{"keys", hintsForKeys},
		{"service", hintsForService},
		{"interrupted", hintsForInterruption},
		{"way back", hintsForWayBack},
		{"sets", hintsForSets},
		{"reload", hintsForReload},
		{"finished elsewhere", hintsForOtherProcess},
	})
}

// selfSigned puts a certificate of no CA, without usage, over the tenant's key.
const selfSigned = "openssl req -new -key tenant.key -subj /CN=other | openssl x509 -req -key tenant.key -out tenant.crt -days "

func hintsForDamage(r *reader) {
	r.doctorSees("certificates-installed", "no certificate of this set").follow(renewLine).isGone()
	for _, row := range []struct{ check, bend, words string }{
		{"certificates-installed", "rm tenant.crt", "missing: tenant"},
		{"certificate-validity", selfSigned + "-1", "expired"},
		{"certificate-chain", selfSigned + "1", "does not reach the root"},
		{"certificate-usage", selfSigned + "1", "not exactly the one"},
		{"certificate-names", selfSigned + "1", "agent.toml says"},
		{"certificate-pair", "cp /etc/web/omen/web.crt tenant.crt", "does not belong"},
		{"certificate-owner", "chmod 0666 tenant.crt", "mode or owner changed"},
		{"certificate-files", "echo >>ca.crt", "ca.crt: changed"},
		{"certificate-files", "echo >>/etc/web/omen/web.crt", "web.crt: changed"},
		{"certificate-owner", "chown keylime /etc/web/omen/web.crt", "mode or owner changed"},
	} {
		r.types("cd " + current + " && " + row.bend)
		r.doctorSees(row.check, row.words).follow(renewLine).isGone()
	}
	r.types("rm -r /etc/web/omen")
	r.sees(statusLine, "is missing: mount").follow(renewLine).isGone()

	r.types("echo '[tenant]\nclient_cert = mine.crt' >/etc/keylime/tenant.conf.d/99-site.conf")
	r.sees(renewLine, "setting is overridden")
	r.types("rm /etc/keylime/tenant.conf.d/99-site.conf")
	r.doctorSees("last-renewal", "failed: ").follow(renewLine).isGone()
}

func hintsForKeys(r *reader) {
	r.types(renewLine)
	r.rebooted(r.ctx, r.t)
	r.doctorSees("certificate-keys", "was not unsealed").follow(unsealLine).isGone()
	r.rebooted(r.ctx, r.t)
	r.sees(statusLine, "not unsealed since boot").follow(unsealLine).isGone()

	r.types("rm -r /var/lib/omen-agent/state")
	r.rebooted(r.ctx, r.t)
	r.sees(unsealLine, "state folder of this host is missing").follow(renewLine).isGone()

	r.rebooted(r.ctx, r.t)
	value := r.event(r.t)
	r.enrol(r.ctx, r.t)
	changed := r.sees(unsealLine, "PCR [7] changed")
	changed.follow(renewLine).isGone()
	digest := sha256.Sum256([]byte("a new dbx"))
	changed.followWith("omen-agent announce", fmt.Sprintf("7=%x", sha256.Sum256(append(value, digest[:]...))))
	r.rebooted(r.ctx, r.t)
	r.event(r.t)
	r.event(r.t)
	r.types(unsealLine, "tenant")

	r.enrol(r.ctx, r.t)
	announce := func(n int) string { return fmt.Sprintf("omen-agent announce 7=%064x", n) }
	for n := range 6 {
		r.types(announce(n))
	}
	r.sees(announce(6), "states are announced").follow("omen-agent announce").isGone()
}

// serves gives web a service, whose next start first runs /run/web.once if that exists.
func (r *reader) serves() {
	r.t.Helper()
	r.types("cp /usr/bin/openssl /usr/local/lib/web") // the agent knows the process by its name
	must.OK(r.t, r.WriteFile("/usr/local/bin/web", []byte("#!/bin/sh\ncd /etc/web/omen\n"+
		"if [ -e /run/web.once ]; then mv /run/web.once /run/web.done; . /run/web.done; fi\n"+
		"exec /usr/local/lib/web s_server -quiet -www -accept "+r.IP+":8443 -cert web.crt -cert_chain web.crt -key web.key\n"), 0o755))
	r.adds("[certificate.service]\nstart = [\"/usr/local/bin/web\"]\nuser = \"root\"\npid_file = \"/run/web.pid\"\nprobe = \"" + r.IP + ":8443\"")
	r.types(renewLine)
}

func hintsForService(r *reader) {
	r.serves()
	r.types("echo 'exit 1' >/run/web.once")
	r.sees(renewLine, "rolled back")
	r.sees(statusLine, "held back").follow(renewLine).isGone()

	r.types("cp -aL /etc/web/omen /etc/web/before && " + renewLine + " && echo 'cd /etc/web/before' >/run/web.once")
	r.restarts()
	stale := r.doctorSees("served", "is installed")
	r.restarts()
	stale.follow("omen-agent verify").isGone()
}

// restarts restarts the service of web by hand.
func (r *reader) restarts() {
	r.t.Helper()
	listens := func() bool { _, err := r.lab.World.Served(r.ctx, r.IP+":8443"); return err == nil }
	r.types("kill $(cat /run/web.pid)")
	r.awaits(func() bool { return !listens() })
	r.types("setsid /usr/local/bin/web >/dev/null 2>&1 & echo $! >/run/web.pid")
	r.awaits(listens)
}

// The installation of web is interrupted. Keylime's certificates have nothing to do with it.
func hintsForInterruption(r *reader) {
	r.serves()
	r.types(renewLine)
	for _, line := range []string{statusLine, "omen-agent doctor --check last-renewal"} {
		for _, way := range []string{renewLine, "omen-agent rollback"} {
			r.tries(`echo "kill -9 $$" >/run/web.once; exec omen-agent renew --certificate web`)
			r.sees(line, "installation was interrupted").fills("NAME", "web").follow(way).isGone()
		}
	}
}

func hintsForWayBack(r *reader) {
	r.types(renewLine)
	r.sees("omen-agent rollback --certificate web", "there is no set before").follow("omen-agent uninstall")
	r.types("test ! -e /etc/web/omen/web.crt")

	r.types(renewLine + " && " + renewLine)
	r.types("cd /etc/keylime && cp -aL certs hand && rm certs && mv hand certs")
	r.sees("omen-agent rollback", "is a folder again").follow(renewLine).isGone()

	r.sees("omen-agent forget", "is installed").follow("omen-agent uninstall").follow("omen-agent forget", "removed from the TPM")

	r.types(renewLine)
	r.sees("omen-agent detach", "to restore what was there before").follow("omen-agent uninstall")
	r.types("test ! -e /etc/web/omen/web.crt")
}

func hintsForSets(r *reader) {
	r.types(renewLine)
	r.edits("s,/etc/web/omen,/etc/web/moved,")
	moved := r.sees(renewLine, "this set is installed at")
	r.edits("s,^folder = .*," + regexp.MustCompile(`folder = ".*?"`).FindString(moved.text) + ",")
	moved.follow("omen-agent uninstall")
	r.edits("s,/etc/web/omen,/etc/web/moved,")
	moved.isGone()
	r.types("test -e /etc/web/moved/web.crt -a ! -e /etc/web/omen/web.crt")

	must.OK(r.t, r.WriteAgentConfig(r.certificates))
	orphan := r.sees(statusLine, "is not renewed")
	orphan.follow("omen-agent uninstall").follow(renewLine).isGone()
	r.types("test -e " + testnet.CertsDir + "/tenant.crt -a ! -e /etc/web/moved/web.crt")
}

// The reload command takes longer than the agent waits for it.
func hintsForReload(r *reader) {
	r.adds("[certificate.service]\n" + `reload = ["/usr/bin/flock", "/run/slow.lock", "true"]`)
	r.types(renewLine)
	runs := func() bool { output, _ := r.tries(statusLine); return strings.Contains(output, "has been running") }
	r.within("while it runs", func(r *reader) {
		hold(r.ctx, r.t, r.Host, "/run/slow.lock")
		first := must.Get(r.Start("/var/log/renew.log", "omen-agent", "renew"))(r.t)
		r.awaits(runs)
		must.OK(r.t, first.Stop(typing))
		r.sees("omen-agent rollback --certificate web", "wait until it has ended").follow(statusLine, "/usr/bin/flock", "has been running")
	})
	r.awaits(func() bool { return !runs() })
	ended := r.sees(statusLine, "has ended")
	if command := r.sees("cat /var/log/renew.log", "it goes on").command(renewLine); command != ended.command(renewLine) {
		r.t.Errorf("the renewal that was ended names another command than the status: %s", command)
	}
	ended.follow(renewLine).isGone()
}

// The hints about the TPM are followed on a simulator.
func TestHintsForTPM(t *testing.T) {
	playHints(t, []hintRow{
		{"leftovers", hintsForLeftovers},
		{"sessions", hintsForSessions},
		{"persistent keys", hintsForPersistentKeys},
		{"banks", hintsForBanks},
		{"open to all", hintsForOpenTPM},
		{"cleared", hintsForClearedTPM},
		{"password", hintsForOwnerPassword},
		{"another certificate", hintsForEKCertificate},
	})
}

// withTools has tpm2-tools use the host's simulator.
func (r *reader) withTools() string { return "--tcti=swtpm:path=" + r.TPM.Socket() }

func hintsForLeftovers(r *reader) {
	must.Get(r.TPM.Occupy(3))(r.t)
	r.doctorSees("tpm-handles", "room for 0 objects").followWith("tpm2_flushcontext", r.withTools()).isGone()
	must.Get(r.TPM.Occupy(3))(r.t)
	r.sees(renewLine, "another program uses the TPM").followWith("tpm2_flushcontext", r.withTools()).isGone()

	must.OK(r.t, r.TPM.Evict(attest.AKHandle))
	must.Get(r.TPM.Persist(tpm2.TPMRHOwner, attest.AKHandle, tpm2.ECCSRKTemplate))(r.t)
	r.doctorSees("tpm-attestation-key", "another program's key").followWith("tpm2_evictcontrol", fmt.Sprintf("-c %#x %s", attest.AKHandle, r.withTools())).isGone()

	must.OK(r.t, r.TPM.LockOut())
	r.doctorSees("tpm-lockout", "locked out").followWith("tpm2_dictionarylockout", r.withTools()).isGone()
}

func hintsForOpenTPM(r *reader) {
	r.types("touch /run/tpm && mount --bind " + r.TPM.Socket() + " /run/tpm && chmod 0666 /run/tpm")
	r.edits(`s,^device.*,device = "unix:/run/tpm",`)
	r.doctorSees("tpm-access", "every user of this host can use it").follow("chmod").isGone()
}

func hintsForClearedTPM(r *reader) {
	wipe := func() {
		must.OK(r.t, r.TPM.Clear())
		r.types("bao write -f auth/tpm/host/" + r.Name + "/accept-reset")
	}
	must.Get(r.TPM.Persist(tpm2.TPMRHOwner, tpm.SRKHandle, tpm.RootTemplate()))(r.t)
	r.types(renewLine)
	wipe()
	r.doctorSees("tpm-storage-root", "another key than the one on record").follow(renewLine).isGone()
	wipe()
	r.types("rm -r " + plainKeys)
	r.sees(unsealLine, "the TPM was cleared or replaced").follow(renewLine).isGone()
}

func hintsForOwnerPassword(r *reader) {
	r.types(renewLine)
	must.OK(r.t, r.TPM.SetAuth(tpm2.TPMRHOwner, "secret"))
	r.rebooted(r.ctx, r.t)
	r.sees(unsealLine, "has a password").follow(renewLine)
	r.rebooted(r.ctx, r.t)
	r.types(unsealLine, "tenant")
}

func hintsForEKCertificate(r *reader) {
	id := must.Get(r.Identify(r.ctx))(r.t).TPMID
	r.edits(`s,^event_log.*,&\nek_certificate = "` + testnet.AnchorFile + `",`)
	another := r.sees(renewLine, "the certificate is for another TPM")
	r.edits("s,^ek_certificate.*," + regexp.MustCompile(`ek_certificate = ".*?"`).FindString(another.text) + ",")
	another.follow("omen-agent identity", id)
}
