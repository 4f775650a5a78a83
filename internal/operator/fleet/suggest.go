// SPDX-License-Identifier: Apache-2.0

package fleet

import "strings"

// suggestKey returns a hint with the known key that is closest to input. If no key is close, the
// hint lists all known keys.
func suggestKey(input string, known []string) string {
	best := ""
	bestDistance := 3 // tolerate up to two typos
	for _, candidate := range known {
		if d := editDistance(strings.ToLower(input), candidate); d < bestDistance {
			best, bestDistance = candidate, d
		}
	}
	if best == "" {
		return "valid keys are " + strings.Join(known, ", ")
	}
	return "did you mean " + best + "?"
}

// editDistance returns the Levenshtein distance between a and b. If a is longer than 64 bytes, it
// skips the computation and returns len(a).
func editDistance(a, b string) int {
	if len(a) > 64 {
		return len(a)
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			substitution := diagonal
			if a[i] != b[j] {
				substitution++
			}
			diagonal = row[j+1]
			row[j+1] = min(substitution, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

// MisplacedKeyHint explains where a setting belongs that users try to write into a host's table. It
// returns "" for any other key.
func MisplacedKeyHint(key string) string {
	switch key {
	case "server", "shared":
		return "move it to the top of the file, before the first table"
	case "hostname", "fqdn":
		return "use address for the host's address, and a profile such as nginx for the names of a certificate"
	case "ip":
		return "use address for the host's address, or add the IP address to the names of a certificate"
	case "port":
		return `for SSH, use ssh = "host:port". For a service, set service.probe in [host.NAME.PROFILE]`
	case "lifetime", "validity", "duration":
		return "use ttl for the lifetime of certificates"
	case "key", "names":
		return "set " + key + " in [host.NAME.PROFILE]"
	case "owner", "directory", "folder", "key_mode":
		return "set files." + key + " in [host.NAME.PROFILE]"
	case "unit", "probe", "action", "reload":
		return "set service." + key + " in [host.NAME.PROFILE]"
	case "hook", "deploy-hook", "deploy_hook":
		return "set service.reload in [host.NAME.PROFILE]"
	case "alarm", "alert", "email":
		return "for alerts, set command in [defaults.alarm]"
	case "metrics", "seal":
		return "write it as a table, such as [defaults." + key + "]"
	case "window":
		return "Omen has no maintenance windows"
	case "description", "comment", "note":
		return "write a comment, which begins with #"
	}
	return ""
}
