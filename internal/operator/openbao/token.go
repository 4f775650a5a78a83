// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/hashicorp/hcl"
	"github.com/openbao/openbao/api/v2"

	"funlab.casa/omen/internal/util/errhint"
)

const (
	loginHint     = `run "bao login", or set BAO_TOKEN`
	maxTokenSize  = 64 << 10
	tokenFileName = ".vault-token" // bao uses Vault's file name
)

var errNoToken = errors.New("no token for OpenBao")

// LacksToken reports whether err means that the operator has set OpenBao's address, but is not logged in.
func LacksToken(err error) bool { return errors.Is(err, errNoToken) && !isAddressUnset() }

// savedToken returns the token that "bao login" saved. It runs the token helper if ~/.bao
// configures one, and reads the token file otherwise.
func savedToken(ctx context.Context, address string) (string, error) {
	var config struct {
		Helper string `hcl:"token_helper"`
	}
	text, err := readUserFile("BAO_CONFIG_PATH", ".bao")
	if err == nil {
		err = hcl.Decode(&config, text)
	}
	if err != nil {
		return "", fmt.Errorf("read bao's configuration file (~/.bao or BAO_CONFIG_PATH): %w", err)
	}
	if config.Helper != "" {
		text, err = runTokenHelper(ctx, config.Helper, address)
	} else if text, err = readUserFile(api.EnvTokenPath, tokenFileName); err != nil {
		err = errhint.Errorf(unreadableTokenHint(err), `read the token that "bao login" saved: %w`, err)
	}
	text = strings.TrimSpace(text)
	if err == nil && text == "" {
		err = errhint.Errorf(currentShell().tokenStep()+loginHint, "%w", errNoToken)
	}
	return text, err
}

// unreadableTokenHint explains a token file that belongs to another user, as after "su" from root's shell.
func unreadableTokenHint(err error) string {
	if errors.Is(err, os.ErrPermission) && api.ReadBaoVariable(api.EnvTokenPath) != "" {
		return "BAO_TOKEN_PATH must name a file of your own. To use the default file in your home directory, unset that variable"
	}
	return ""
}

// readUserFile reads the file that an environment variable names, or else the file with the given
// name in the home directory. It returns "" if the file does not exist.
func readUserFile(variable, name string) (string, error) {
	path := api.ReadBaoVariable(variable)
	if home, err := os.UserHomeDir(); path == "" && err == nil {
		path = filepath.Join(home, name)
	}
	return readSmallFile(path)
}

// readSmallFile returns "" if the file does not exist.
func readSmallFile(path string) (string, error) {
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxTokenSize+1))
	if len(text) > maxTokenSize {
		return "", fmt.Errorf("%s has more than %d bytes", path, maxTokenSize)
	}
	return string(text), err
}

// runTokenHelper runs the token helper as the bao CLI does, with the argument "get" and the address
// in BAO_ADDR.
func runTokenHelper(ctx context.Context, program, address string) (string, error) {
	program, err := filepath.Abs(program)
	if err != nil {
		return "", err
	}
	var stdout, stderr cappedBuffer
	command := exec.CommandContext(ctx, program, "get")
	command.Env = append(os.Environ(), "BAO_ADDR="+address, "VAULT_ADDR="+address)
	command.Stdout = &stdout
	command.Stderr = &stderr
	err = command.Run()
	if stdout.full || stderr.full {
		return "", fmt.Errorf("the token helper %s printed more than %d bytes", program, maxTokenSize)
	}
	if err != nil {
		return "", fmt.Errorf("run the token helper %s: %w: %s", program, err, strings.TrimSpace(string(stderr.data)))
	}
	return string(stdout.data), nil
}

// cappedBuffer collects at most maxTokenSize bytes.
type cappedBuffer struct {
	data []byte
	full bool // a write has exceeded the limit
}

// Write implements io.Writer.
func (b *cappedBuffer) Write(p []byte) (int, error) {
	if len(b.data)+len(p) > maxTokenSize {
		b.full = true
		return 0, io.ErrShortWrite
	}
	b.data = append(b.data, p...)
	return len(p), nil
}

// RenewToken renews the client's token, unless that token is not renewable, as a root token is.
func (c *Client) RenewToken() {
	renewal := c.Child()
	renewal.Apply(Write("auth/token/renew-self", nil))
	if statusCode(renewal.Err()) == http.StatusBadRequest && c.hasUnrenewableToken() {
		return
	}
	c.Fail(renewal.Err())
}

func (c *Client) hasUnrenewableToken() bool {
	lookup := c.Child()
	token := Get[struct{ Renewable bool }](lookup, "auth/token/lookup-self")
	return lookup.Err() == nil && !token.Renewable
}
