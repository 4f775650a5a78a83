// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// Another program has left so many sessions that there is no room for ours.
func hintsForSessions(r *reader) {
	start := tpm2.StartAuthSession{
		TPMKey: tpm2.TPMRHNull, Bind: tpm2.TPMRHNull, NonceCaller: tpm2.TPM2BNonce{Buffer: make([]byte, 16)},
		SessionType: tpm2.TPMSEPolicy, Symmetric: tpm2.TPMTSymDef{Algorithm: tpm2.TPMAlgNull}, AuthHash: tpm2.TPMAlgSHA256,
	}
	for line, words := range map[string]string{"omen-agent doctor --check tpm-handles": " 0 sessions", renewLine: "another program uses the TPM"} {
		for range 3 {
			must.Get(start.Execute(r.TPM))(r.t)
		}
		r.sees(line, words).fills("-t (objects) and ", "").followWith("tpm2_flushcontext -l", r.withTools()).isGone()
	}
}

func hintsForPersistentKeys(r *reader) {
	const first, words = tpm2.TPMHandle(0x81000100), " 0 persistent keys"
	next := first
	for ; next < first+256; next++ {
		if _, err := r.TPM.Persist(tpm2.TPMRHOwner, next, tpm2.ECCSRKTemplate); err != nil {
			break
		}
	}
	full := r.doctorSees("tpm-handles", words)
	for handle := first; handle < next; handle++ {
		full.followWith("tpm2_evictcontrol", fmt.Sprintf("-c %#x %s", handle, r.withTools()))
	}
	full.isGone()
}

// No firmware has given the simulator's platform hierarchy a password.
func hintsForBanks(r *reader) {
	must.OK(r.t, r.TPM.Allocate(tpm2.TPMAlgSHA1))
	c := r.doctorSees("tpm-pcr-banks", "tpm2_pcrallocate")
	c.text = " " + c.text
	c.followWith("tpm2_pcrallocate", r.withTools())
	must.OK(r.t, r.TPM.Reboot())
	c.isGone()
}

// The main files of other components stay as they are. Keylime's wheel has no templates, so the test
// lays small ones where its packages have them.
func hintsForMainFile(r *reader) {
	const templates, mine = "/usr/share/keylime/templates/2.0", "/etc/keylime/verifier.conf"
	r.types("mkdir -p " + templates + " && echo '# mine' >" + mine + " && mv /etc/keylime/tenant.conf " + templates + "/tenant.j2")
	r.types("cd " + templates + " && touch agent.j2 verifier.j2 registrar.j2 ca.j2 logging.j2")
	const mapping = `{"version": "2.0", "components": {"agent": {}, "verifier": {}, "tenant": {}, "registrar": {}, "ca": {}, "logging": {}}}`
	must.OK(r.t, r.WriteFile(templates+"/mapping.json", []byte(mapping), 0o644))
	c := r.sees(renewLine, "main configuration file is missing")
	r.types("PATH=" + r.lab.World.Tools.Venv + "/bin:$PATH " + c.command("keylime_upgrade_config"))
	c.isGone()
	r.types("cat "+mine, "# mine")
}

// A renewal waits for the reload command, and another process goes back meanwhile.
func hintsForOtherProcess(r *reader) {
	const back, log = "omen-agent rollback --certificate web", "cat /var/log/renew.log"
	r.adds("[certificate.service]\n" + `reload = ["/bin/sh", "-c", "while [ -e /run/slow ]; do sleep 0.1; done"]`)
	r.types(renewLine + " && touch /run/slow")
	awaits := func(line, words string) {
		r.t.Helper()
		r.awaits(func() bool { output, _ := r.tries(line); return strings.Contains(output, words) })
	}
	r.types("setsid omen-agent renew >/var/log/renew.log 2>&1 & echo $! >/run/renew.pid")
	awaits(statusLine, "has been running")
	awaits(back, "wait until it has ended") // the renewal has given up the lock
	r.within("locked out", func(r *reader) {
		secondAgent(r.ctx, r.t, r.machine)
		r.types("rm /run/slow")
		awaits(statusLine, "has ended")
		r.types("kill -STOP $(cat /run/renew.pid)")
	})
	r.types(back + " && kill -CONT $(cat /run/renew.pid)")
	awaits(log, "hint: ")
	r.sees(log, "has rolled it back").follow(statusLine, "web")
}

func hintsForOldRoot(r *reader) {
	mount := r.ownCA("72h not_before_duration=8000h")
	r.types(renewLine)
	ends := r.doctorSees("pki-anchor", "replace the CA in time")
	old := must.Get(r.ReadFile(testnet.AnchorFile))(r.t)
	root := r.types("bao write -field=certificate "+mount+"/root/rotate/internal common_name=Next issuer_name=next key_type=ec ttl=8760h 2>/dev/null") + "\n"
	must.OK(r.t, r.WriteFile(testnet.AnchorFile, append(old, root...), 0o644))
	r.types("bao write " + mount + "/root/replace default=next")
	ends.follow(renewLine)
	must.OK(r.t, r.WriteFile(testnet.AnchorFile, []byte(root), 0o644))
	r.types("openssl verify -CAfile " + testnet.AnchorFile + " /etc/web/omen/web.crt")
	ends.isGone()
}

func hintsForNodeDown(r *reader) {
	r.edits(`s,"` + testnet.BaoAddress + `",&\, "https://` + r.IP + `:8200",`)
	r.doctorSees("openbao-reachable", "start OpenBao on that node").follow("bao auth list", "tpm/ tpm", must.Get(r.lab.World.Tools.Version(r.ctx))(r.t))
}

// Keylime's clients have the CA of its servers, in an OpenBao that was set up by hand.
func TestHintForSharedCA(t *testing.T) {
	playHints(t, []hintRow{{"one CA", hintsForSharedCA}})
}

func hintsForSharedCA(r *reader) {
	r.machine = r.lab.add(r.ctx, r.t, "agent", testnet.Agent)
	r.types("cp " + testnet.AnchorFile + " " + testnet.ClientsAnchorFile)
	r.types("bao secrets disable " + testnet.ClientsPath)
	c := r.doctorSees("pki-client-auth", "remedy: ")
	line := c.command("omen init") + " --yes"
	r.types(line+" "+r.sees(line, "was not created by omen").command("--pki"), "Keylime")
	root := r.types("bao read -field=certificate " + testnet.ClientsPath + "/cert/ca")
	must.OK(r.t, r.WriteFile(testnet.ClientsAnchorFile, []byte(root), 0o644))
	c.isGone()
}
