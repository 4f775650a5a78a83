// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"
)

// A scriptCall is a script of the .rpm, with the number of versions that are installed afterwards.
type scriptCall struct {
	script string
	count  int
}

// pacmanCalls are the scripts that rpm would run at each of pacman's moments.
var pacmanCalls = map[string][]scriptCall{
	"preinst":     {{"preinst", 1}},
	"postinst":    {{"postinst", 1}, {"posttrans", 1}},
	"preupgrade":  {{"preinst", 2}, {"prerm", 1}},
	"postupgrade": {{"postinst", 2}, {"postrm", 1}, {"posttrans", 2}},
	"prerm":       {{"prerm", 0}},
	"postrm":      {{"postrm", 0}},
}

// pacmanFunctions makes the functions of an Arch package from the scripts of the .rpm. Each script has
// a shell of its own, as with rpm.
func pacmanFunctions(scripts map[string]string) map[string]string {
	functions := map[string]string{}
	for phase, calls := range pacmanCalls {
		for _, c := range calls {
			if text := scripts[c.script]; text != "" {
				functions[phase] += fmt.Sprintf("(\nset -- %d\n%s)\n", c.count, text)
			}
		}
	}
	return functions
}

// pacmanVersion returns a version without dashes. For pacman 1.2.3rc.1 is older than 1.2.3.
func pacmanVersion(version string) string {
	release, prerelease, _ := strings.Cut(strings.TrimPrefix(version, "v"), "-")
	if strings.IndexAny(prerelease, "0123456789") == 0 {
		prerelease = "pre" + prerelease
	}
	return release + strings.ReplaceAll(prerelease, "-", "_")
}
