// SPDX-License-Identifier: Apache-2.0

package clidoc

import "github.com/alecthomas/kong"

// Completion returns the completion script for shell, which must be "bash", "zsh" or "fish".
func Completion(shell string, app *kong.Application) string {
	return map[string]func(*kong.Application) string{"bash": Bash, "zsh": Zsh, "fish": Fish}[shell](app)
}
