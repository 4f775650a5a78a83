// SPDX-License-Identifier: Apache-2.0

package doclint

import (
	"crypto/sha256"
	"fmt"
	"os"
	"regexp"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// omen-setup has no checksums of files that were copied by hand, or that the omen-setup of e4d515af has installed. It
// takes those for edited unless they equal the shipped files, apart from the tag, and then refuses to update the servers.
func TestPodmanFilesOfExistingSitesCountAsUnedited(t *testing.T) {
	tag := regexp.MustCompile(`:v\d+\.\d+\.\d+`)
	for name, want := range map[string]string{
		"keylime_registrar.container": "ad5088bde1785878da42abbf7a75988bcefb53b2c179332149679a0123679cb6",
		"keylime_tenant.sh":           "b4c16287716d1b1ec1472f740c15e4d7fb786bc28268eaf5f54a65198b16c68c",
		"keylime_verifier.container":  "dd5139dbd385901b22a9b5506e3dea06ad3b02f23d375bf30da27e3830b2d8fb",
	} {
		text := must.Get(os.ReadFile("../../dist/keylime/podman/" + name))(t)
		if got := fmt.Sprintf("%x", sha256.Sum256(tag.ReplaceAll(text, nil))); got != want {
			t.Errorf("%s has changed, so omen-setup would refuse the copies that existing sites have", name)
		}
	}
}
