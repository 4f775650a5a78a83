// SPDX-License-Identifier: Apache-2.0

package conflict

import (
	"context"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/install/unitfile"
)

// Token is a place with a token that does not end by itself soon. Its value is not told.
type Token struct {
	File string `json:"file"`
	Name string `json:"name"` // of the variable or header; "" for a file that is a token
}

// environmentFiles and -Folders are where systemd, PAM and init scripts find variables.
var (
	environmentFiles = []string{"/etc/environment", "/etc/profile", "/root/.bashrc", "/root/.profile", "/root/.bash_profile", "/etc/crontab", "/etc/anacrontab"}
	environmentDirs  = []string{"/etc/default", "/etc/sysconfig", "/etc/environment.d", "/etc/profile.d", "/etc/omen-agent", "/etc/keylime"}
	// bao login leaves its token here.
	tokenFiles = []string{"/root/.vault-token", "/root/.bao-token"}
)

// Tokens finds static tokens: in files of variables, units, crontabs, local scripts,
// and where bao login keeps one. The error says what could not be read.
func (s Search) Tokens(ctx context.Context) ([]Token, error) {
	return runScan(ctx, s, (*scanner).findTokens)
}

func (s *scanner) findTokens() (found []Token) {
	paths := slices.Concat(environmentFiles, s.listFiles(slices.Concat(environmentDirs, crontabDirs, cronScriptDirs)), s.localScripts, s.localUnitFiles())
	slices.Sort(paths)
	for _, file := range slices.Compact(paths) {
		for _, line := range s.files.readLines(file) {
			if name := firstGroup(tokenPattern, line.text); name != "" {
				found = append(found, Token{File: file, Name: name})
				break
			}
		}
	}
	for _, file := range tokenFiles {
		if len(s.files.readLines(file)) > 0 {
			found = append(found, Token{File: file})
		}
	}
	return found
}

// localUnitFiles lists the local services, their drop-ins, and the programs and files of
// variables that they name. What packages bring holds no token.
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
