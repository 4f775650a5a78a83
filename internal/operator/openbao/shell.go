// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/openbao/openbao/api/v2"
)

// profileFile is the file in which omen-setup sets OpenBao's variables for login shells.
const profileFile = "/etc/profile.d/openbao.sh"

// shell describes the caller's environment, for the hints about variables that it lacks.
type shell struct {
	profile      string // content of profileFile
	isRoot       bool
	isSudo       bool // sudo has started omen itself, so no command in the caller's shell changes omen's variables
	hasTokenPath bool
}

func currentShell() shell {
	profile, _ := readSmallFile(profileFile) // no hint names a file that the caller cannot read
	program, _, _ := strings.Cut(os.Getenv("SUDO_COMMAND"), " ")
	return shell{
		profile: profile, isRoot: os.Geteuid() == 0, isSudo: filepath.Base(program) == filepath.Base(os.Args[0]),
		hasTokenPath: api.ReadBaoVariable(api.EnvTokenPath) != "",
	}
}

const (
	sudoStep    = `sudo does not pass on your shell's settings. Run omen without sudo, or work in root's login shell, which "sudo -i" opens`
	profileStep = "load this machine's settings for OpenBao into your shell: . " + profileFile
)

// addressStep returns the step that sets BAO_ADDR. export is the step for a machine without a profile.
func (s shell) addressStep(export string) string {
	hasProfile := strings.Contains(s.profile, api.EnvVaultAddress+"=")
	switch {
	case s.isSudo && hasProfile:
		return sudoStep
	case s.isSudo:
		return sudoStep + "\nThat shell needs BAO_ADDR: " + export
	case hasProfile:
		return profileStep
	}
	return export
}

// tokenStep returns the text that precedes the advice to log in, if any. Without the profile's BAO_TOKEN_PATH,
// root would miss its token, and the next login would save that token on disk.
func (s shell) tokenStep() string {
	lacksTokenPath := s.isRoot && !s.hasTokenPath && strings.Contains(s.profile, api.EnvTokenPath+"=")
	switch {
	case s.isSudo:
		return sudoStep + "\nIf the token is missing there too, "
	case lacksTokenPath:
		return profileStep + "\nIf the token is still missing, "
	}
	return ""
}
