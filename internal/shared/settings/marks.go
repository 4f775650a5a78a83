// SPDX-License-Identifier: Apache-2.0

package settings

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/tomledit"
)

// markPattern matches the comment with which earlier releases marked each line from fleet.toml. It holds
// a checksum of the applied value.
var markPattern = regexp.MustCompile(`#\s*(from|no longer in) fleet\.toml \(([0-9a-f]{8})\)`)

func checksum(text string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(text))) }

// TakeMarks removes the marks of earlier releases from agent.toml, and returns the record that they
// stand for. An operator's note next to a mark stays.
func TakeMarks(d *tomledit.Document) Record {
	r := Record{}
	for k, value := range Read(d) {
		table, path, exists := locate(d, k)
		if !exists {
			continue
		}
		comments := table.Comments(path)
		i := slices.IndexFunc(comments, markPattern.MatchString)
		if i < 0 {
			continue
		}
		match := markPattern.FindStringSubmatch(comments[i])
		applied := Applied{Unlisted: match[1] != "from"}
		if match[2] == checksum(value) {
			applied.Values = []string{value}
		}
		r[k] = applied
		if note := strings.Trim(strings.Replace(comments[i], match[0], "", 1), "# \t"); note != "" {
			comments[i] = "# " + note
		} else {
			comments = slices.Delete(comments, i, i+1)
		}
		table.SetComments(path, comments)
	}
	return r
}
