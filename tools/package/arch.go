// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"
)

// A call is a script of the .rpm, with the number of versions that are installed afterwards.
type call struct {
	script string
	count  int
}

// pacmanCalls are the scripts that rpm would run at each of pacman's moments.
var pacmanCalls = map[string][]call{
	"preinst":     {{"preinst", 1}},
	"postinst":    {{"postinst", 1}, {"posttrans", 1}},
	"preupgrade":  {{"preinst", 2}, {"prerm", 1}},
	"postupgrade": {{"postinst", 2}, {"postrm", 1}, {"posttrans", 2}},
	"prerm":       {{"prerm", 0}},
	"postrm":      {{"postrm", 0}},
}

// forPacman makes the functions of an Arch package from the scripts of the .rpm. Each script has
// a shell of its own, as with rpm.
func forPacman(scripts map[string]string) map[string]string {
	functions := map[string]string{}
	for when, calls := range pacmanCalls {
		for _, c := range calls {
			if text := scripts[c.script]; text != "" {
				functions[when] += fmt.Sprintf("(\nset -- %d\n%s)\n", c.count, text)
			}
		}
	}
	return functions
}

// pacmanVersion returns a version without dashes. For pacman 1.2.3rc.1 is older than 1.2.3.
func pacmanVersion(version string) string {
	release, before, _ := strings.Cut(strings.TrimPrefix(version, "v"), "-")
	if strings.IndexAny(before, "0123456789") == 0 {
		before = "pre" + before
	}
	return release + strings.ReplaceAll(before, "-", "_")
}
