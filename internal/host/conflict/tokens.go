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
	environmentFiles   = []string{"/etc/environment", "/etc/profile", "/root/.bashrc", "/root/.profile", "/root/.bash_profile", "/etc/crontab", "/etc/anacrontab"}
	environmentFolders = []string{"/etc/default", "/etc/sysconfig", "/etc/environment.d", "/etc/profile.d", "/etc/omen-agent", "/etc/keylime"}
	// bao login leaves its token here.
	tokenFiles = []string{"/root/.vault-token", "/root/.bao-token"}
)

// Tokens finds static tokens: in files of variables, units, crontabs, local scripts,
// and where bao login keeps one. The error says what could not be read.
func (s Search) Tokens(ctx context.Context) ([]Token, error) { return search(ctx, s, (*look).tokens) }

func (l *look) tokens() (found []Token) {
	paths := slices.Concat(environmentFiles, l.inside(slices.Concat(environmentFolders, cronTables, cronScripts)), l.scripts, l.unitFiles())
	slices.Sort(paths)
	for _, file := range slices.Compact(paths) {
		for _, one := range l.files.lines(file) {
			if name := firstGroup(tokenPattern, one.text); name != "" {
				found = append(found, Token{File: file, Name: name})
				break
			}
		}
	}
	for _, file := range tokenFiles {
		if len(l.files.lines(file)) > 0 {
			found = append(found, Token{File: file})
		}
	}
	return found
}

// unitFiles lists the local services, their drop-ins, and the programs and files of
// variables that they name. What packages bring holds no token.
func (l *look) unitFiles() []string {
	var found []string
	for _, folder := range unitfile.Folders {
		if strings.Contains(folder, "/lib/") {
			continue
		}
		for _, name := range l.files.folder(folder) {
			switch path.Ext(name) {
			case ".service":
				found = append(found, folder+"/"+name)
			case ".d":
				found = append(found, l.inside([]string{folder + "/" + name})...)
			}
		}
	}
	for _, file := range found {
		for _, one := range l.files.lines(file) {
			if strings.HasPrefix(one.text, "Exec") || strings.HasPrefix(one.text, "EnvironmentFile") {
				found = append(found, l.named(one.text)...)
			}
		}
	}
	return found
}
