// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"os"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
)

func TestRotationHintsLeadThroughAllStages(t *testing.T) {
	f := newInitializedFleet(t, "")
	web := f.Enrol("web", "nginx", "web.example.test")
	web.Renew(fleettest.PKIPath, "web.nginx", "web.example.test")
	runOmenLine(t, "ca replace --without typo").runHint("omen hosts").expect(0, "web")
	const command = "ca replace -y --domain example.test"
	runOmenLine(t, command).expect(10, "Waiting for", "the same command again")
	runOmenLine(t, command).expect(10, "0 of 1 hosts")
	reportRoots(f, "web", rootFingerprints(t), nil)
	switched := runOmenLine(t, "ca").after("unfinished rotation").runHint("omen ca replace")
	switched.revokeNamedCertificate() // instead of waiting for it to expire
	done := runOmenLine(t, command)
	done.expect(0, "The CAs are replaced")
	done.after("refuse all certificates").runHint("omen ca").expect(0, "Omen Root CA 2")

	runOmenLine(t, "remove web -y").expect(0)
	runOmenLine(t, command).expect(10, "No hosts left to wait for")
	runOmenLine(t, command).expect(10, "No certificate from the old CAs")
	runOmenLine(t, command).expect(0, "The CAs are replaced")
}

// With trust = true, a host adds the root to its trust store only if the root has name constraints.
func TestHintsLeadToNameConstrainedRoot(t *testing.T) {
	f := newInitializedFleet(t, "")
	web := f.Enrol("web", "nginx", "web.example.test", "web.other.test")
	chdirToFleet(t, hostTable(web))
	runOmenLine(t, "ca replace -y --domain example.test").after("remove that name from").runHint("omen apply").expect(0)
	chdirToFleet(t, hostTable(web)+"trust = true\n")
	runOmenLine(t, "plan").after("any name").expectAbsent("omen ca replace")
	runOmenLine(t, "ca replace -y --domain example.test").expect(10, "valid for only example.test")
	finishRotation(t, 2)
	runOmenLine(t, "plan").expect(0, "omen join-command nginx trust")
}

func TestHintsForUnusableCA(t *testing.T) {
	f := newFleetWithExternalRoot(t, "-addext 'nameConstraints=critical,excluded;DNS:bank.test'")
	runOmenLine(t, "ca replace -y").runHint("omen init", "NAME", "new").expect(0, "new signs their certificates")
	f.Delete("sys/mounts/new")
	runOmenLine(t, "ca").after("has no CA").expectAbsent("omen init")
	runOmenLine(t, "init -y").expect(0)

	f.Enrol("web", "nginx", "web.example.test").Login()
	reportRoots(f, "web", []string{strings.Repeat("9f", 32)}, nil)
	runOmenLine(t, "ca").after("UNKNOWN root").runHint("omen audit").expect(0)
}

func TestHintsForExternalRootKey(t *testing.T) {
	newFleetWithExternalRoot(t, "")
	got := runOmenLine(t, "ca replace -y").after("sign the new root on the machine")
	got.runHint("bao read").expect(0)
	got.runHint("echo").expect(0)
	got.runHint("openssl").expect(0)
	got.runHint("bao write").expect(0)
	runOmenLine(t, "ca replace -y").expect(10, `create the intermediate CA "Example CA 2" in pki_int, under the new root`)
}

func TestHintForExpiredCA(t *testing.T) {
	f := newFleet(t)
	f.Delete(fleettest.PKIPath + "/root")
	f.Write(fleettest.PKIPath+"/root/generate/internal", map[string]any{"common_name": "Brief", "key_type": "ec", "ttl": "2s"})
	oldDigest := f.StoreJoinDocument()
	waitForOutput(t, "bao read -field=certificate pki_int/cert/ca | openssl x509 -noout -checkend 0", "will expire")
	runOmenLine(t, "audit").expect(10, "Brief.* expire")
	rotated := runOmenLine(t, "ca replace -y")
	joinCommand := rotated.after("has expired").runHint("omen join-command").after("Examples:").runHint("omen join-command")
	joinCommand.expect(0, "^omen-agent join ")
	joinCommand.expectAbsent(oldDigest)
}

// TestHintsForRemovedSettings uses a host that still has a secret or a trusted root
// that the fleet file does not list. It runs the "omen apply" commands that "omen plan" suggests.
func TestHintsForRemovedSettings(t *testing.T) {
	f := newFleet(t)
	digest := f.StoreJoinDocument()
	f.Write("sys/mounts/kv", map[string]any{"type": "kv-v2"})
	web := f.NewHost("web")
	chdirToFleet(t, hostTable(web)+"secrets = [\"restic\"]\n")
	runOmenLine(t, "apply -y").after("To print that command").runHint("omen join-command").expect(0, "^omen-agent join .* nginx secret:restic")
	must.OK(t, os.Rename(writeFleetFile(t, hostTable(web)), "fleet.toml"))
	wantHintResolves(t, "omen plan", "still has permission to read the secret", "omen apply")

	web.SendReport(report.Report{Version: "v0.3.0", Document: digest, SystemRoots: rootFingerprints(t)[:1]})
	runOmenLine(t, "plan").after("still has the setting").runHint("omen apply").expect(0, "run this on the host: omen-agent join .*trust")
}
