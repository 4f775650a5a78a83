// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
)

const retryHint = "run the same command again, with the "

// secrets holds what the operator has entered, so that the second OpenBao asks for nothing again.
type secrets struct {
	unsealKeys []string
	user       string // empty for a token
	password   string // or the token
}

// Format keeps the secrets out of messages.
func (secrets) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "[secrets]") }

// unseal unseals a server, unless it is unsealed.
func (r *Restore) unseal(bao *openbao.Client) error {
	status := bao.SealStatus()
	if !status.Sealed {
		return bao.Err()
	}
	return r.submitKeys(bao.Child(), status.Threshold)
}

func (r *Restore) submitKeys(bao *openbao.Client, threshold int) error {
	for len(r.secrets.unsealKeys) < threshold {
		key, err := r.Operator.AskSecret(fmt.Sprintf("Original unseal key %d of %d", len(r.secrets.unsealKeys)+1, threshold))
		if err != nil {
			return err
		}
		words := strings.Fields(key) // the operator may have pasted "Unseal Key 1:" too
		key = words[len(words)-1]
		if slices.Contains(r.secrets.unsealKeys, key) { // OpenBao would ignore it, and stay sealed
			r.Operator.Say("You have already entered that key. OpenBao needs %d different ones.", threshold)
			continue
		}
		r.secrets.unsealKeys = append(r.secrets.unsealKeys, key)
	}
	bao.Unseal(r.secrets.unsealKeys...)
	if err := bao.Err(); openbao.IsResponseError(err) {
		return errhint.Errorf(retryHint+"unseal keys that were valid at the time of the backup", "the unseal key is wrong: %w", err)
	}
	return bao.Err()
}

// WithLogin asks for an administrator's login, and calls use with a copy of the client that has its token.
func WithLogin(bao *openbao.Client, operator Operator, use func(*openbao.Client) error) error {
	return (&Restore{Operator: operator}).withLogin(bao, use)
}

// withLogin ends the login afterwards, also after an error or an interruption. A token that was typed stays valid.
func (r *Restore) withLogin(bao *openbao.Client, use func(*openbao.Client) error) error {
	admin, _, err := r.logIn(bao)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(bao.Context()))
	defer cancel()
	ending := admin.WithNamespace("").WithContext(ctx)
	err = use(admin)
	if r.secrets.user == "" {
		return err
	}
	defer time.AfterFunc(30*time.Second, cancel).Stop()
	ending.Apply(openbao.Write("auth/token/revoke-self", nil))
	if endErr := ending.Err(); endErr != nil {
		r.Operator.Say("WARNING: the token of your login stays valid until it expires, although this machine has not kept it: %s", endErr)
	}
	return err
}

// logIn returns a client with an administrator's token, and that token.
func (r *Restore) logIn(bao *openbao.Client) (admin *openbao.Client, token string, err error) {
	if r.secrets.password == "" {
		if err := r.askLogin(); err != nil {
			return nil, "", err
		}
	}
	attempt := bao.Child()
	token = r.secrets.password
	if r.secrets.user != "" {
		token = attempt.WithToken("").WithNamespace("").LogInWithPassword(r.secrets.user, r.secrets.password)
	}
	attempt.WithToken(token).WithNamespace("").Read("sys/audit") // needs the capability sudo
	if err := attempt.Err(); openbao.IsResponseError(err) {
		return nil, "", errhint.Errorf(retryHint+"root token, or an administrator's login. A restored OpenBao knows only those of the backup's time",
			"the login is wrong, or not an administrator's: %w", err)
	}
	return bao.WithToken(token), token, attempt.Err()
}

func (r *Restore) askLogin() (err error) {
	if r.secrets.user, err = r.Operator.Ask("Administrator's user name, or nothing for a token"); err != nil {
		return err
	}
	question := "Password"
	if r.secrets.user == "" {
		question = "Token"
	}
	r.secrets.password, err = r.Operator.AskSecret(question)
	return err
}
