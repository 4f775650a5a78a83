// SPDX-License-Identifier: Apache-2.0

package join

import (
	"errors"
	"fmt"
	"net/url"
	"path"
	"regexp"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// Command holds the parsed arguments of "omen-agent join".
type Command struct {
	Address  string   // OpenBao's address, as https://host:port
	Mount    string   // auth mount with its namespace, such as team/auth/tpm
	Digest   string   // SHA-256 of the join document; see joindoc.Digest
	Programs []string // names of the programs that need certificates
	Extras   []program.Extra
}

const (
	defaultMount = "auth/tpm"
	commandHint  = `run "omen join-command" on the operator's machine to get the complete join command`
)

var digestPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)

// ParseCommand parses the arguments of a join command. The programs in the result are sorted and
// deduplicated.
func ParseCommand(rawURL, digest string, args []string) (Command, error) {
	command := Command{Digest: strings.ToLower(digest)}
	if !digestPattern.MatchString(command.Digest) {
		return command, errhint.Errorf(commandHint, "%q is not a SHA-256 digest of 64 hex digits", digest)
	}
	var err error
	if command.Address, command.Mount, err = splitURL(rawURL); err != nil {
		// Strip everything up to the last "@" from the URL, so that the error does not reveal a
		// password.
		return command, errhint.Errorf(commandHint, "%q is not a valid OpenBao address: %w", rawURL[strings.LastIndex(rawURL, "@")+1:], err)
	}
	command.Programs, command.Extras, err = program.SplitArgs(args)
	return command, err
}

// splitURL splits the URL of a join command into the server address and the auth mount.
func splitURL(rawURL string) (address, mount string, err error) {
	u, err := url.Parse(rawURL)
	if err != nil || u.Scheme != "https" || u.Host == "" {
		return "", "", errors.New("must have the form https://host:port")
	}
	mount = defaultMount
	if urlPath := strings.Trim(u.Path, "/"); urlPath != "" {
		mountPath, ok := strings.CutPrefix(urlPath, "v1/")
		if !ok || path.Clean("/"+mountPath) != "/"+mountPath {
			return "", "", errors.New("after the port, only /v1/ and the mount of the auth method are allowed, such as /v1/team/auth/tpm")
		}
		mount = mountPath
	}
	u.Path = ""
	u.RawPath = ""
	namespace, authPath := "", mount
	if i := strings.LastIndex("/"+mount, "/auth/"); i > 0 {
		namespace, authPath = mount[:i-1], mount[i:]
	}
	if _, err := attest.Audience(u.String(), namespace, authPath); err != nil {
		return "", "", fmt.Errorf("must have the form https://host:port, optionally followed by the mount of the auth method: %w", err)
	}
	return u.String(), mount, nil
}
