// SPDX-License-Identifier: Apache-2.0

package keylime

// AsKeylimeUser ends a sentence that introduces a keylime_tenant command. It returns a parenthesis, a colon,
// and the command in a form that is safe for root to run.
//
// Python evaluates Keylime's logging configuration, which the user keylime may own. Root must therefore
// run the command as that user, without its own terminal and environment. Most hints are printed on
// a machine other than the tenant's host, so they cannot know whether that is necessary.
func AsKeylimeUser(command string) string {
	return ` (with containers, or without a user keylime, leave out everything before "keylime_tenant"): ` +
		`env -i PATH="$PATH" runuser --pty -u keylime -- ` + command
}
