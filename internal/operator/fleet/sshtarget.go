// SPDX-License-Identifier: Apache-2.0

package fleet

// ParseSSHTarget parses "[user@]host[:port]", as the "ssh" key of a host does.
func ParseSSHTarget(text string) (target SSHTarget, isValid bool) {
	target.User = "root"
	isValid = target.parse(text)
	return target, isValid
}
