// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/operator/fleet"
)

// TestShippedAgentConfigLoads loads the packaged agent.toml, both unchanged and with its
// commented-out settings enabled.
func TestShippedAgentConfigLoads(t *testing.T) {
	example := readFile(t, "dist/agent.toml")
	commented := regexp.MustCompile(`(?m)^# (\[|[a-z0-9_]+ +=)`)
	if !commented.MatchString(example) {
		t.Error("the example has no commented-out settings")
	}
	minimal := loadConfig(t, example)
	all := loadConfig(t, commented.ReplaceAllString(example, "$1"))
	if len(minimal.Certificates) != 1 || len(all.Certificates) != 4 {
		t.Errorf("%d and %d certificates", len(minimal.Certificates), len(all.Certificates))
	}
}

func TestShippedFleetFileParses(t *testing.T) {
	example, err := fleet.Parse("dist/fleet.toml", []byte(readFile(t, "dist/fleet.toml")))
	if err != nil || len(example.Hosts) != 2 {
		t.Errorf("%+v, %v", example, err)
	}
}

// The units for Keylime's containers show Omen only the variables that match a pattern.
func TestContainerUnitsListEveryTLSVariable(t *testing.T) {
	for _, name := range []string{keylime.Verifier, keylime.Registrar} {
		profile, _ := keylime.Find(name)
		keys := []string{"config"}
		for _, setting := range profile.Settings {
			keys = append(keys, setting.Key)
		}
		if name == keylime.Verifier {
			client, _ := keylime.Find(keylime.VerifierClient)
			for _, setting := range client.Settings {
				keys = append(keys, setting.Key)
			}
		}
		for _, file := range []string{"compose/" + profile.Program + ".service", "podman/" + profile.Program + ".container"} {
			match := regexp.MustCompile(`grep -oE "(.*)"`).FindStringSubmatch(readFile(t, "dist/keylime/"+file))
			if match == nil {
				t.Fatalf("%s lists no variables", file)
			}
			pattern := regexp.MustCompile(match[1])
			for _, key := range keys {
				variable := strings.ToUpper(profile.Program+"_"+key) + "="
				if listed := pattern.FindString(variable + "value"); listed != variable {
					t.Errorf("%s lists %q for %s", file, listed, variable)
				}
			}
		}
	}
}

func TestContainerUnitsDifferOnlyInTheirServer(t *testing.T) {
	toRegistrar := strings.NewReplacer("verifier", "registrar", "8881", "8891")
	for _, file := range []string{"dist/keylime/compose/keylime_verifier.service", "dist/keylime/podman/keylime_verifier.container"} {
		if other := toRegistrar.Replace(file); readFile(t, other) != toRegistrar.Replace(readFile(t, file)) {
			t.Errorf("%s differs from %s", other, file)
		}
	}
}

func TestShippedFilesHaveTheTagOfSetup(t *testing.T) {
	tag := regexp.MustCompile(`(?m)^servers_tag=(.+)$`).FindStringSubmatch(readFile(t, "dist/setup/omen-setup.sh"))[1]
	for _, file := range []string{"dist/keylime/compose/compose.yaml", "dist/keylime/podman/keylime_verifier.container", "dist/keylime/podman/keylime_tenant.sh"} {
		text := readFile(t, file)
		if images := strings.Count(text, "quay.io/keylime/"); images == 0 || strings.Count(text, ":"+tag+"\n") != images {
			t.Errorf("%s has an image without the tag %s", file, tag)
		}
	}
}
