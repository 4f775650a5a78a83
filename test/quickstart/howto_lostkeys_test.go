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
	f.bao.mustRun("omen-setup protect")
	bao.mustRun("bao token create -orphan -policy=bao-admin -field=token | bao login -no-print -")

	logInAsRoot := func(r *pageRun) {
		bao.waitForOutput("bao login "+r.values["NEW_TOKEN"], `^policies +\["root"\]`)
	}
	f.runHowTo(t, "docs/outages.md#if-you-have-lost-a-key-or-token", map[string]func(*pageRun){
		"tokenLost": func(r *pageRun) {
			logInAsRoot(r)
			bao.mustRun("bao token revoke -self") // its file stays, as after a revocation by mistake
		},
		"nodeBecomesActive": func(*pageRun) { bao.waitForMessage("bao status", " active") },
		"logsIn": func(r *pageRun) {
			logInAsRoot(r)
			bao.expect(2, "bao read sys/generate-root/attempt")
		},
		"keyLost": func(r *pageRun) {
			bao.mustRun("systemctl restart openbao.service")
			bao.mustRun(r.expand("bao operator unseal SHARE_1 && bao operator unseal SHARE_2"))
			logInAsRoot(r)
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
