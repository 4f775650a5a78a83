// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// injectCommand returns an inject function that runs a command as the operator.
func injectCommand(command string) func(*testEnv) bool {
	return func(e *testEnv) bool {
		e.mustRun(command)
		return true
	}
}

const ecKeyFlags = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"

// newListenerCA creates a CA in NAME.pem and NAME.key, and adds it to the operator's BAO_CACERT.
func (e *testEnv) newListenerCA(name string, days int) {
	e.mustRun(fmt.Sprintf("openssl req -x509 %s -keyout %s.key -out %[2]s.pem -subj /CN=%[2]s -days %d && cat %[2]s.pem >>%[4]s", ecKeyFlags, name, days, testnet.BaoCAFile))
}

// switchListener issues a certificate from ca for OpenBao's listener, and waits until the listener
// serves it. For an expired certificate, set days to 0, because OpenSSL 3.5 rejects negative
// values.
func (e *testEnv) switchListener(ca, dnsName string, days int) {
	e.mustRun(fmt.Sprintf(`openssl req -new %s -keyout listener.key -subj /CN=listener -addext subjectAltName=DNS:%s,IP:%s |
		openssl x509 -req -copy_extensions copy -CA %s.pem -CAkey %[4]s.key -days %d -out listener.crt &&
		cat listener.key >/etc/openbao/tls.key && cat listener.crt >/etc/openbao/tls.crt && pkill -HUP -x bao`, ecKeyFlags, dnsName, testnet.SpireIP, ca, days))
	want := e.mustRun("cat listener.crt")
	wait.ForSuccess(e.t, waitTimeout, func(context.Context) error {
		if !strings.Contains(e.run("openssl s_client -connect "+testnet.SpireIP+":8200 </dev/null").Stdout, want) {
			return errors.New("the listener has not loaded its new certificate")
		}
		return nil
	})
}

const baoName = testnet.Spire + "." + testnet.Domain

// listenerFaults returns faults of OpenBao's TLS certificate. They assume that the hosts already
// trust the listener CA "second".
func listenerFaults() []fault {
	listener := func(ca, name string, days int) func(*testEnv) bool {
		return func(e *testEnv) bool {
			e.switchListener(ca, name, days)
			return true
		}
	}
	renew := func(e *testEnv) { e.switchListener("second", baoName, 90) }
	return []fault{
		{name: "listener from a published CA", inject: listener("second", baoName, 90)},
		{name: "listener expires soon", wantMention: "listener certificate", wantWarning: true, inject: listener("second", baoName, 6), undo: renew},
		{name: "listener expired", wantMention: "listener expired", inject: listener("second", baoName, 0), undo: renew},
		{name: "listener has another name", wantMention: "only for other.example.test", inject: listener("second", "other.example.test", 90), undo: renew},
		{name: "listener from another CA", wantMention: "listener certificate", inject: func(e *testEnv) bool {
			e.newListenerCA("third", 3650)
			return listener("third", baoName, 90)(e)
		}},
	}
}

func pluginFaults() []fault {
	const binary = "/usr/lib/openbao/plugins/openbao-plugin-auth-tpm-*"
	const version = "-version=$(bao read -field=plugin_version sys/auth/tpm)"
	reinstall := func(e *testEnv) {
		e.restoreFiles()
		e.mustRun("omen init")
	}
	faults := []fault{
		{name: "plugin binary deleted", inject: injectCommand("rm " + binary)},
		{name: "plugin binary not executable", inject: injectCommand("chmod 0644 " + binary)},
		{name: "plugin binary altered", inject: injectCommand("f=$(echo " + binary + `); cp $f copy && echo >>copy && mv copy $f`)},
		{name: "plugin deregistered", inject: func(e *testEnv) bool { return e.run("bao plugin deregister "+version+" auth tpm").Code == 0 }},
	}
	for i := range faults {
		faults[i].wantMention = "plugin"
		faults[i].needsRestart = true
		faults[i].undo = reinstall
	}
	return faults
}

// shortLivedIssuerScript returns a script that makes pki_int issue from a new CA with the given lifetime.
func shortLivedIssuerScript(ttl string) string {
	return `bao write -field=csr pki_int/intermediate/generate/internal common_name=short key_type=ec >csr &&
		bao write -field=certificate pki_root/root/sign-intermediate csr=@csr common_name=short max_path_length=0 not_before_duration=8760h ttl=` + ttl + ` >short.pem &&
		id=$(bao write -format=json pki_int/intermediate/set-signed certificate=@short.pem | grep -A1 imported_issuers | grep -o '[0-9a-f-]\{36\}') &&
		bao write pki_int/config/issuers default=$id && bao patch pki_int/issuer/default leaf_not_after_behavior=truncate`
}

func caFaults() []fault {
	faults := []fault{
		{name: "issuer expires soon", wantMention: `CA "short"`, wantWarning: true, inject: injectCommand(shortLivedIssuerScript("72h"))},
		{name: "issuer expired", wantMention: `CA "short"`, inject: func(e *testEnv) bool {
			e.mustRun(shortLivedIssuerScript("3s"))
			wait.ForSuccess(e.t, waitTimeout, func(context.Context) error { return e.exitError(e.run("! openssl x509 -checkend 0 -in short.pem")) })
			return true
		}},
		{name: "issuer is not the default", wantMention: "default issuer", inject: injectCommand(`bao write -field=csr pki_int/intermediate/generate/internal common_name=spare key_type=ec >csr &&
			bao write -field=certificate pki_root/root/sign-intermediate csr=@csr common_name=spare max_path_length=0 ttl=8760h >spare.pem &&
			bao write pki_int/intermediate/set-signed certificate=@spare.pem && bao delete pki_int/issuer/default`)},
		{name: "issuer below another root", wantMention: "default issuer of pki_int",
			inject: injectCommand(`bao read -field=default pki_int/config/issuers >issuer &&
				bao write pki_int/config/issuers default=$(bao write -field=issuer_id pki_int/root/generate/internal common_name=other key_type=ec ttl=8760h)`),
			undo: func(e *testEnv) { e.mustRun("bao write pki_int/config/issuers default=$(cat issuer)") }},
		{name: "issuer revoked in its mount", wantMention: "issuer of pki_int", inject: injectCommand("bao write -force pki_int/issuer/default/revoke")},
		{name: "issuer revoked by the root", wantMention: "issuer of pki_int", wantWarning: true, inject: injectCommand(
			"bao write pki_root/revoke serial_number=$(bao read -field=certificate pki_int/cert/ca | openssl x509 -noout -serial | sed 's/serial=//; s/../&:/g; s/:$//') && " +
				"bao read pki_root/crl/rotate")},
	}
	for _, mount := range []string{"pki_root", "pki_int", "pki_keylime_clients"} {
		faults = append(faults, fault{name: "CRL of " + mount + " expired", wantMention: "CRL of " + mount, wantWarning: true, inject: func(e *testEnv) bool {
			e.mustRun("bao write " + mount + "/config/crl auto_rebuild=false expiry=1s && bao read " + mount + "/crl/rotate")
			e.waitForNextSecond()
			e.waitForNextSecond()
			return true
		}})
	}
	return faults
}

func miscFaults() []fault {
	return []fault{
		{name: "host quarantined", wantMention: "quarantined", inject: injectCommand("omen quarantine web")},
		{name: "secret is not text", wantMention: "secret app", whyUnpredictable: "omen status reads no values",
			inject: injectCommand(`echo '{"password": 1}' | bao kv put kv/shared/app -`),
			undo:   func(e *testEnv) { e.mustRun("bao kv put kv/shared/app password=first") }},
		{name: "KV has version 1", wantMention: "KV mount", inject: injectCommand("bao secrets disable kv && bao secrets enable -version=1 kv"),
			undo: upgradeKV},
	}
}

// upgradeKV upgrades the mount, and stores the secret that was lost with the previous mount.
func upgradeKV(e *testEnv) {
	e.mustRun("bao kv enable-versioning kv")
	e.storeSecret()
}

// allFaults prepares the environment, saves its healthy state, and returns every fault.
func (e *testEnv) allFaults() []fault {
	e.newListenerCA("second", 3650)
	e.mustRun("omen init --listener-ca second.pem && omen apply")
	e.waitUntilHealthy()
	e.saveState()
	return slices.Concat(e.objectFaults(), listenerFaults(), pluginFaults(), caFaults(), miscFaults())
}
