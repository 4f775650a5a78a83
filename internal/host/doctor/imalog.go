// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bufio"
	"fmt"
	"io"
	"regexp"
	"strings"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/install/generation"
)

// maxIMALineSize leaves room for entries that hold a certificate or a signature in hex.
const maxIMALineSize = 1 << 20

// kernelFilePattern matches kernels, modules and firmware. With Secure Boot, a kernel measures
// those even if it has no IMA policy.
var kernelFilePattern = regexp.MustCompile(`^/boot/|/lib/(modules|firmware)/|\.ko(\.\w+)?$`)

// An imaSummary describes what the kernel has measured since it booted.
type imaSummary struct {
	hasPrograms  bool
	changingFile string // a measured file that omen-agent rewrites, or ""
	otherHash    string // an algorithm other than SHA-256 with which a program was measured, or ""
}

// summarizeIMALog reads IMA's ASCII log. Each line starts with the PCR, the template's hash, the
// template's name, the file's digest and the file's path.
func summarizeIMALog(log io.Reader) (summary imaSummary, err error) {
	lines := bufio.NewScanner(log)
	lines.Buffer(nil, maxIMALineSize)
	for number := 1; lines.Scan(); number++ {
		fields := strings.Fields(lines.Text())
		if len(fields) < 5 {
			return imaSummary{}, fmt.Errorf("line %d is not an IMA measurement", number)
		}
		switch path := fields[4]; {
		case strings.HasPrefix(path, install.DefaultStateDir+"/"), strings.HasPrefix(path, generation.RunDir+"/"):
			summary.changingFile = path
		case strings.HasPrefix(path, "/") && !kernelFilePattern.MatchString(path):
			summary.hasPrograms = true
			if algorithm := imaHashAlgorithm(fields[3]); algorithm != "sha256" && algorithm != "" {
				summary.otherHash = algorithm
			}
		}
	}
	return summary, lines.Err()
}

// imaHashAlgorithm returns the algorithm of a file's digest. It returns "" for a digest of zeros,
// which the kernel logs for a file that it could not measure.
func imaHashAlgorithm(field string) string {
	algorithm, digest, found := strings.Cut(field, ":")
	if !found { // the template "ima" names no algorithm
		algorithm, digest = "sha1", field
	}
	if strings.Trim(digest, "0") == "" {
		return ""
	}
	return algorithm
}
