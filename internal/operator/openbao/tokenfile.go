// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/safefs"
)

// RootTokenFiles returns the caller's token files on disk that hold the client's token, if that is a root
// token. It looks up no other token, which could belong to another server and must not reach this one.
func (c *Client) RootTokenFiles() []string {
	if c.Err() != nil {
		return nil
	}
	paths := []string{api.ReadBaoVariable(api.EnvTokenPath)}
	if home, err := os.UserHomeDir(); err == nil { // a login from before BAO_TOKEN_PATH was set stays here
		paths = lists.Union(paths, filepath.Join(home, tokenFileName))
	}
	paths = lists.Filter(paths, func(path string) bool { return isTokenOnDisk(path, c.api.Token()) })
	if len(paths) == 0 {
		return nil
	}
	// The lookup may be denied, but never to a root token.
	token := Get[struct{ Policies []string }](c.Child().WithNamespace(""), "auth/token/lookup-self")
	if !slices.Contains(token.Policies, "root") {
		return nil
	}
	return paths
}

// isTokenOnDisk reports whether path is a regular file that holds token, and is not known to be in memory.
func isTokenOnDisk(path, token string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false
	}
	if text, err := readSmallFile(path); err != nil || strings.TrimSpace(text) != token {
		return false
	}
	inMemory, err := safefs.InMemory(path)
	return err != nil || !inMemory
}
