// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"
)

// A scriptCall is an invocation of an rpm scriptlet. rpm passes count as the argument. It is the
// number of versions of the package that are installed after the transaction.
type scriptCall struct {
	script string
	count  int
}

// pacmanCalls maps each of pacman's install phases to the scriptlets that rpm would run at that
// point.
var pacmanCalls = map[string][]scriptCall{
	"preinst":     {{"preinst", 1}},
	"postinst":    {{"postinst", 1}, {"posttrans", 1}},
	"preupgrade":  {{"preinst", 2}, {"prerm", 1}},
	"postupgrade": {{"postinst", 2}, {"postrm", 1}, {"posttrans", 2}},
	"prerm":       {{"prerm", 0}},
	"postrm":      {{"postrm", 0}},
}

// pacmanFunctions converts rpm scriptlets to the bodies of an Arch package's install functions.
// Each scriptlet runs in its own subshell, just as rpm runs each in its own shell.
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

// pacmanVersion converts a semantic version to one without dashes, such as 1.2.3rc.1, which pacman
// sorts before 1.2.3.
func pacmanVersion(version string) string {
	release, prerelease, _ := strings.Cut(strings.TrimPrefix(version, "v"), "-")
	if strings.IndexAny(prerelease, "0123456789") == 0 {
		prerelease = "pre" + prerelease
	}
	return release + strings.ReplaceAll(prerelease, "-", "_")
}
