// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

// Each stage of a replacement is made by the command that the one before has named.
func TestHintsForStages(t *testing.T) {
	f := initialized(t, "")
	web := f.Enrol("web", "nginx", "web.example.test")
	web.Renew(fleettest.PKI, "web.nginx", "web.example.test")
	says(t, "ca replace --without typo").follow("omen hosts").ends(0, "web")
	waiting := says(t, "ca").from("To limit it").follow("omen ca replace", "NAME", "example.test")
	waiting.from("Waiting for").follow("omen ca replace").ends(10, "0 of 1 hosts")
	tells(f, "web", roots(t), nil)
	switched := says(t, "ca").from("the successor").follow("omen ca replace")
	switched.follow("bao write").ends(0) // instead of waiting until the certificate ends
	done := switched.from("in force").follow("omen ca replace")
	done.ends(0, "The CAs are replaced")
	done.from("refuse all certificates").follow("omen ca").ends(0, "Omen Root CA 2")

	says(t, "remove web -y").ends(0)
	says(t, "ca replace -y").from("No host is waited for").follow("omen ca replace").
		from("No certificate of the old CAs").follow("omen ca replace").ends(0, "The CAs are replaced")
}

// The hints lead to a root whose limits let hosts trust it.
func TestHintsForLimits(t *testing.T) {
	f := initialized(t, "")
	web := f.Enrol("web", "nginx", "web.example.test", "web.other.test")
	inFolder(t, listed(web))
	says(t, "ca replace -y --domain example.test").from("take that name out").follow("omen apply").ends(0)
	inFolder(t, listed(web)+"trust = true\n")
	says(t, "plan").follow("omen ca replace", "DOMAIN", "example.test").ends(10, "for only example.test")
	finish(t, 2)
	says(t, "plan").ends(0, "omen join-line nginx trust")
}

func TestHintsForCAThatCannotGoOn(t *testing.T) {
	f := withRootElsewhere(t, "-addext 'nameConstraints=critical,excluded;DNS:bank.test'")
	says(t, "ca replace -y").follow("omen init", "NAME", "new").ends(0, "new signs their certificates")
	f.Delete("sys/mounts/new")
	mends(t, "omen ca", "has no CA", "omen init")

	f.Enrol("web", "nginx", "web.example.test").LogIn()
	tells(f, "web", []string{strings.Repeat("9f", 32)}, nil)
	says(t, "ca").from("UNKNOWN root").follow("omen audit").ends(0)
}

func TestHintsForRootElsewhere(t *testing.T) {
	withRootElsewhere(t, "")
	said := says(t, "ca replace -y").from("sign the new root where")
	said.follow("bao read").ends(0)
	said.follow("echo").ends(0)
	said.follow("openssl").ends(0)
	said.follow("bao write").ends(0)
	said.follow("omen ca replace").ends(10, `create "Example CA 2" below it`)
}

func TestHintForExpiredCA(t *testing.T) {
	f := server.New(t)
	f.Delete(fleettest.PKI + "/root")
	f.Write(fleettest.PKI+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "2s"})
	before := f.Ready()
	eventually(t, "bao read -field=certificate pki_int/cert/ca | openssl x509 -noout -checkend 0", "will expire")
	line := says(t, "audit").from("replace it in time").follow("omen ca replace").from("has expired").follow("omen join-line", "join-line", "join-line nginx")
	line.ends(0, "^omen-agent join ")
	line.lacks(before)
}

// What the file no longer lists is taken back by the omen apply that the note names.
func TestHintsForExtras(t *testing.T) {
	f := server.New(t)
	digest := f.Ready()
	f.Write("sys/mounts/kv", map[string]any{"type": "kv-v2"})
	web := f.Host("web")
	inFolder(t, listed(web)+"secrets = [\"restic\"]\n")
	says(t, "apply -y").from("run there what this command prints").follow("omen join-line").ends(0, "^omen-agent join .* nginx secret:restic")
	must.OK(t, os.Rename(fleetFile(t, listed(web)), "fleet.toml"))
	mends(t, "omen plan", "may still read the secret", "omen apply")

	web.Report(report.Report{Version: "v0.3.0", Document: digest, SystemRoots: roots(t)[:1]})
	says(t, "plan").from("has also joined with").follow("omen apply").ends(0, "run there: omen-agent join .*trust")
}
