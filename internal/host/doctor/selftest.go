// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

const operationsCheck = "tpm-operations"

// A selfTest sends the TPM commands of a first login, a renewal and a boot. It uses the agent's own
// prover, and the plugin's verification in place of OpenBao. It stores nothing in the TPM or on disk.
type selfTest struct {
	config   host.Config
	sealBank string // the PCR bank to seal to; "" if the TPM lacks the configured bank

	prover   *host.Prover
	identity *host.Identity
	key      *issuer.Key // resides in the TPM
	policy   tpm.SealPolicy
	secret   []byte
	sealed   tpm.Blob
}

// checkOperations returns a single result, which users publish in hardware reports. It must therefore not
// identify the machine. The check depends on no other check, whose result would be shown too.
func checkOperations(ctx context.Context, env *checkEnv) []Result {
	// The environment has replaced an invalid [tpm] table with the defaults, which may name another TPM.
	if _, err := config.LoadTPM(env.ConfigPath); err != nil {
		return problemResult("", env.Hint(err), "%v", err)
	}
	env.Log.Info("testing the TPM, which changes nothing")
	info := env.queryTPM(ctx)
	if info.err != nil {
		return problemResult("", env.Hint(info.err), `the step "open" failed: %v`, info.err)
	}
	model := info.properties.Manufacturer + " " + info.properties.Firmware
	t := &selfTest{config: env.agent.TPM()}
	// Ignore the records of a host that has joined, so that the result describes only the TPM.
	t.config.StateDir = ""
	t.config.LookOnly = true
	if slices.Contains(info.condition.Banks, env.config.Seal.Bank) {
		t.sealBank = env.config.Seal.Bank
	}
	times, err := t.run(ctx, env)
	if err != nil {
		return problemResult("", env.Hint(err), "%s: %v", model, strings.ReplaceAll(err.Error(), "\n", "; "))
	}
	details := []string{t.identity.EK + " EK"}
	if t.identity.EKCertificate == nil {
		details = append(details, "no EK certificate")
	}
	if t.sealBank == "" {
		details = append(details, "no "+env.config.Seal.Bank+" PCRs")
	}
	return okResult("", "%s (%s): %s", model, strings.Join(details, ", "), strings.Join(times, ", "))
}

// run runs the steps until one fails, and returns the name and duration of each.
func (t *selfTest) run(ctx context.Context, env *checkEnv) (times []string, err error) {
	defer func() {
		closeErr := t.close()
		if err == nil && closeErr != nil {
			err = fmt.Errorf(`the step "close" failed: %w`, closeErr)
		}
	}()
	for _, step := range []struct {
		name, waitsFor string
		run            func(context.Context) error
	}{
		{"identity", "find or create its endorsement key, which can take two minutes", t.identify},
		{"sign", "create a key and sign with it", t.sign},
		{"login", "prove its identity and boot state", t.logIn},
		{"seal", "seal a secret", t.seal},
		{"unseal", "unseal the secret", t.unseal},
	} {
		env.Log.Info("waiting for the TPM to " + step.waitsFor)
		start := time.Now()
		err := step.run(ctx)
		if err != nil && errors.Is(ctx.Err(), context.Canceled) {
			return nil, errhint.Errorf("nothing was changed, so you can run the same command again", "the step %q was interrupted", step.name)
		}
		if err != nil {
			return nil, fmt.Errorf("the step %q failed: %w", step.name, describeFailure(err))
		}
		times = append(times, fmt.Sprintf("%s %.1fs", step.name, time.Since(start).Seconds()))
	}
	return times, nil
}

// describeFailure replaces the messages and hints that are about a host's stored keys. The self-test uses
// only new keys, so the same response codes cannot mean that the TPM was cleared, or that the boot has changed.
func describeFailure(err error) error {
	if errors.Is(err, host.ErrAuth) {
		const hint = "nothing was changed. If the TPM's owner or endorsement hierarchy has a password, put it in a file, " +
			"and set owner_auth_file or endorsement_auth_file in [tpm]"
		return errhint.Errorf(hint, "%w", err)
	}
	if !errors.Is(err, host.ErrStorage) && !errors.Is(err, host.ErrState) {
		return err
	}
	const hint = `nothing was changed, and the TPM's own keys are not affected. See "Report your result" in the manual (tpms.md)`
	const rejected = "the TPM rejected a key that it has just created"
	message := strings.NewReplacer(host.ErrStorage.Error(), rejected, host.ErrState.Error(), rejected).Replace(err.Error())
	return errhint.Errorf(hint, "%s", message)
}

func (t *selfTest) close() error {
	if t.prover == nil {
		return nil
	}
	prover := t.prover
	t.prover = nil
	return prover.Close()
}

// identify selects the EK as a first login does. If the TPM stores no certificate, as AMD's do not,
// it uses the EK without one. The prover keeps the EK, so a slow TPM creates it only once.
func (t *selfTest) identify(ctx context.Context) error {
	err := t.openAndIdentify(ctx)
	if !errors.Is(err, host.ErrNoCertificate) {
		return err
	}
	if err := t.close(); err != nil {
		return err
	}
	t.config.Uncertified = true
	t.config.EKIntermediates = nil
	return t.openAndIdentify(ctx)
}

func (t *selfTest) openAndIdentify(ctx context.Context) (err error) {
	if t.prover, err = host.Open(ctx, t.config); err != nil {
		return err
	}
	t.identity, err = t.prover.Identity(ctx, bootPCRs("sha256"))
	return err
}

func (t *selfTest) sign(ctx context.Context) error {
	storage, err := t.prover.Storage(ctx)
	if err != nil {
		return err
	}
	if t.key, err = issuer.NewKey(ctx, issuer.ModeResident, storage); err != nil {
		return err
	}
	// crypto/x509 verifies the request's signature.
	_, err = t.key.CSR(issuer.Request{Name: "self-test", CommonName: "self-test.invalid", Usage: issuer.ServerAuth, TTL: issuer.MinTTL})
	return err
}

// logIn answers a challenge like that of a first login, and certifies the key from the step sign.
// The audience is only a name, to which nothing connects.
func (t *selfTest) logIn(ctx context.Context) error {
	const role, audience = "self-test", "https://self-test.invalid:1||auth/tpm"
	request, err := t.prover.Request(ctx, role)
	if err != nil {
		return err
	}
	// The checks tpm-ek-certificate and tpm-accepted verify the EK's certificate.
	ek, err := verify.CheckEKPublic(t.identity.EKPublic)
	if err != nil {
		return errhint.Errorf("OpenBao does not accept this endorsement key. Select another type with ek in [tpm]", "%w", err)
	}
	state := verify.Challenge{Kind: attest.KindActivate, Secret: randomBytes(attest.SecretSize), Selection: bootPCRs("sha256"), TakesUnmeasured: true}
	if state.AK, err = attest.ParseAK(request.AKPublic); err != nil {
		return err
	}
	credential, err := verify.Credential(rand.Reader, ek, state.AK, state.Secret)
	if err != nil {
		return err
	}
	spki := t.key.SPKI()
	claim := host.Claim{Role: role, Audience: audience, Keys: [][]byte{spki}, Resident: map[string]tpm.Blob{string(spki): *t.key.Resident()}}
	login, err := t.prover.Login(ctx, claim, &attest.Challenge{Challenge: []byte(role), Kind: state.Kind, PCRSelection: state.Selection, Credential: credential})
	if err != nil {
		return err
	}
	_, err = verify.Login(login, state, []string{audience})
	return err
}

// seal seals a secret to two values of PCR 7, as after "omen-agent prepare-update". Without the PCR
// bank, it seals to no PCR, as with policy = "none" in [seal].
func (t *selfTest) seal(ctx context.Context) error {
	storage, err := t.prover.Storage(ctx)
	if err != nil {
		return err
	}
	if t.sealBank != "" {
		if t.policy, err = t.prover.CurrentPolicy(ctx, t.sealBank, []int{7}); err != nil {
			return err
		}
		current := t.policy.States[0][0]
		t.policy.States = append(t.policy.States, [][]byte{randomBytes(len(current))})
	}
	t.secret = randomBytes(tpm.MaxSecretSize)
	t.sealed, err = storage.Seal(ctx, t.secret, t.policy)
	return err
}

// unseal unseals the secret twice in one session, as a boot with several keys does.
func (t *selfTest) unseal(ctx context.Context) error {
	storage, err := t.prover.Storage(ctx)
	if err != nil {
		return err
	}
	storage.BeginBatch() // closing the prover ends the batch
	for range 2 {
		secret, err := storage.Unseal(ctx, t.sealed, t.policy)
		if err != nil {
			return err
		}
		if !bytes.Equal(secret, t.secret) {
			return errors.New("the TPM returned a different secret")
		}
	}
	return nil
}

func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.Read(data) // crypto/rand.Read never fails
	return data
}
