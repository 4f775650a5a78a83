// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"context"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/unitfile"
)

// StaticToken is the location of a long-lived OpenBao token. It does not include the value of the
// token.
type StaticToken struct {
	File string `json:"file"`
	Name string `json:"name"` // variable or header name; "" if the whole file is a token
}

// The files and directories from which systemd, PAM, shells and init scripts read environment
// variables.
var (
	environmentFiles = []string{"/etc/environment", "/etc/profile", "/root/.bashrc", "/root/.profile", "/root/.bash_profile", "/etc/crontab", "/etc/anacrontab"}
	environmentDirs  = []string{"/etc/default", "/etc/sysconfig", "/etc/environment.d", "/etc/profile.d", "/etc/omen-agent", "/etc/keylime"}
	// tokenFiles lists the files in which "bao login" stores its token.
	tokenFiles = []string{"/root/.vault-token", "/root/.bao-token"}
)

// FindTokens searches for static tokens in environment files, units, crontabs, local scripts and
// the token files of "bao login". The error lists the files that could not be read.
func (s Search) FindTokens(ctx context.Context) ([]StaticToken, error) {
	return runScan(ctx, s, (*scanner).findTokens)
}

func (s *scanner) findTokens() (found []StaticToken) {
	paths := slices.Concat(environmentFiles, s.listFiles(slices.Concat(environmentDirs, crontabDirs, cronScriptDirs)), s.localScripts, s.localUnitFiles())
	slices.Sort(paths)
	for _, file := range slices.Compact(paths) {
		for _, line := range s.files.readLines(file) {
			if name := firstGroup(tokenPattern, line.text); name != "" {
				found = append(found, StaticToken{File: file, Name: name})
				break
			}
		}
	}
	for _, file := range tokenFiles {
		if len(s.files.readLines(file)) > 0 {
			found = append(found, StaticToken{File: file})
		}
	}
	return found
}

// localUnitFiles returns the paths of the locally defined services, their drop-ins, and the
// programs and environment files that they refer to. It skips units installed by packages, which do
// not contain tokens.
func (s *scanner) localUnitFiles() []string {
	var paths []string
	for _, dir := range unitfile.Folders {
		if strings.Contains(dir, "/lib/") {
			continue
		}
		for _, name := range s.files.listDir(dir) {
			switch path.Ext(name) {
			case ".service":
				paths = append(paths, dir+"/"+name)
			case ".d":
				paths = append(paths, s.listFiles([]string{dir + "/" + name})...)
			}
		}
	}
	for _, file := range paths {
		for _, line := range s.files.readLines(file) {
			if strings.HasPrefix(line.text, "Exec") || strings.HasPrefix(line.text, "EnvironmentFile") {
				paths = append(paths, s.referencedFiles(line.text)...)
			}
		}
	}
	return paths
}
