// SPDX-License-Identifier: Apache-2.0

//go:build long

package quickstart

import "testing"

func TestLostKeyOrTokenPage(t *testing.T) {
	f := startOperatedFleet(t)
	bao := f.bao
	root := bao.mustRun("omen ca --pem")
	bao.mustRun("sed -i '/^ExecStart/i Type=notify' /etc/systemd/system/openbao.service && systemctl daemon-reload") // as in OpenBao's package
	bao.mustRun("bao secrets enable -path=kv kv-v2")
	bao.waitForSuccess("bao kv put kv/hosts/web3/shop password=rescued && bao kv put kv/hosts/web3 other=value")

	f.runHowTo(t, "docs/outages.md#if-you-have-lost-a-key-or-token", map[string]func(*pageRun){
		"tokenLost": func(*pageRun) {
			bao.mustRun("bao token revoke -self") // its file stays, as after a revocation by mistake
		},
		"nodeBecomesActive": func(*pageRun) { bao.waitForMessage("bao status", " active") },
		"keyLost": func(r *pageRun) {
			bao.waitForOutput("bao login "+r.values["NEW_TOKEN"], `^policies +\["root"\]`)
			bao.expect(2, "bao read sys/generate-root/attempt")

			// The page's test of a key must leave that key in use.
			bao.mustRun("bao operator rotate-keys -init -verify -key-shares=3 -key-threshold=2")
			bao.mustRun("bao operator rotate-keys -nonce=$(bao read -field=nonce sys/rotate/root/init) " + f.unsealKey)
			bao.mustRun("bao operator rotate-keys -cancel && systemctl restart openbao.service && bao operator unseal " + f.unsealKey)
			bao.waitForSuccess("bao scan kv/metadata")

			f.runHowTo(t, "docs/reference/restore.md#before-a-restore-save-newer-secrets", map[string]func(*pageRun){"secretStored": func(*pageRun) {}})
		},
		"newServer": func(*pageRun) {
			key, token := bao.resetOpenBao(openbaoConfig)
			bao.mustRun("bao operator unseal " + key)
			bao.waitForSuccess("bao login " + token)
		},
	})
	bao.expect(0, "bao kv get -field=password kv/hosts/web3/shop", "^rescued$")
	f.web3.expect(0, "openssl x509 -in /etc/nginx/omen/nginx.pem -noout -issuer", "Omen Intermediate CA 2")
	wantServed(t, root, "web3", "web3.example.test")
	bao.waitForSuccess("omen status")
}
