// SPDX-License-Identifier: Apache-2.0

package breakage

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

const (
	stagingAddress = "https://spire.funlab.casa:8300"
	stagingConfig  = `api_addr         = "` + stagingAddress + `"
cluster_addr     = "https://127.0.0.1:8301"
plugin_directory = "/usr/lib/openbao/plugins"
listener "tcp" {
  address         = "` + testnet.SpireIP + `:8300"
  cluster_address = "127.0.0.1:8301"
  tls_cert_file   = "` + testnet.OperatorHome + `/staging/tls.crt"
  tls_key_file    = "` + testnet.OperatorHome + `/staging/tls.key"
}
storage "raft" {
  path    = "` + testnet.OperatorHome + `/staging"
  node_id = "staging"
}
seal "static" {
  current_key_id = "1"
  current_key    = "file:///etc/openbao/seal.key"
}
`
	// inStaging is the prefix of a shell command that uses the second OpenBao and its fleet file.
	inStaging = `cd staging && export BAO_ADDR=` + stagingAddress + ` BAO_CACERT=$PWD/tls.crt BAO_TOKEN=$(sed -n 's/^Initial Root Token: //p' init.txt) && `
)

// startStaging starts a second OpenBao with its own CAs, whose fleet file is a copy of production's.
func (e *testEnv) startStaging() {
	e.t.Helper()
	e.mustRun("mkdir staging && cp " + testnet.VendorFile + " staging && cd staging && touch init.txt && " +
		"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 900 -subj /CN=staging " +
		"-addext subjectAltName=DNS:spire.funlab.casa -keyout tls.key -out tls.crt")
	must.OK(e.t, e.operator.WriteFile("staging/openbao.hcl", stagingConfig))
	must.OK(e.t, e.operator.WriteFile("staging/fleet.toml", strings.Replace(fleetFile, testnet.BaoAddress, stagingAddress, 1)))
	server, err := e.network.Bao.Host.Start("/var/log/staging.log", "bao", "server", "-config", testnet.OperatorHome+"/staging/openbao.hcl")
	must.OK(e.t, err)
	e.t.Cleanup(func() { must.OK(e.t, server.Stop(time.Minute)) })
	for _, command := range []string{
		"bao operator init -recovery-shares=1 -recovery-threshold=1 >init.txt",
		"bao secrets enable -path=kv kv-v2",
		"bao kv put kv/shared/app password=staging",
	} {
		wait.ForSuccess(e.t, time.Minute, func(context.Context) error { return e.exitError(e.run(inStaging + command)) })
	}
	e.mustRun(inStaging + "omen init --keylime")
}

func TestFleetTakesHostBackFromOtherOpenBao(t *testing.T) {
	const production, staging = "the fleet at " + testnet.BaoAddress, "the fleet at " + stagingAddress
	e := newTestEnv(t)
	e.startStaging()

	joinCommand := strings.TrimSpace(e.mustRun(inStaging + "omen join-command nginx 2>/dev/null"))
	// "bao list" fails while there are no roles. The comparison includes its message.
	const listRecords = "{ omen hosts --json; omen pending --json; bao policy list; bao list pki_int/roles || true; } 2>&1"
	before := e.mustRun(inStaging + listRecords)
	if refused := e.runOnWeb(joinCommand + " --no-wait"); refused.Code != 1 || !strings.Contains(refused.Stderr, "belongs to "+production) {
		t.Errorf("the join command does not refuse: %+v", refused)
	}
	for _, args := range []string{"", "web", "--force"} {
		e.expect(inStaging+"omen apply --yes "+args, 1, "refusing to move the host, which belongs to "+production)
	}
	if after := e.mustRun(inStaging + listRecords); after != before {
		t.Errorf("the refusals have changed staging from\n%s\nto\n%s", before, after)
	}
	e.wantRenewal()

	e.expect(inStaging+"omen apply web --force", 0, production+" may still list this host")
	e.mustRun(inStaging + "omen ca --pem >../staging-roots.pem")
	must.OK(t, e.renew("staging-roots.pem"))

	e.expect("omen apply web", 1, "refusing to move the host, which belongs to "+staging)
	refusal := e.expect("omen apply web --force", 1, "which this host has retired", "now belongs to "+staging)
	flags := regexp.MustCompile(`( --trust-root [0-9a-f]{64})+`).FindString(refusal)
	e.expect("omen apply web --force"+flags, 0, staging+" may still list this host")
	e.mustRun(inStaging + "omen remove --yes --revoke web")
	e.wantRenewal()
	if output := e.mustRun("omen apply web"); strings.Contains(output, "belongs to") {
		t.Errorf("apply refuses a host of its own fleet:\n%s", output)
	}
}
