// SPDX-License-Identifier: Apache-2.0

package setup

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// crossSign imports the new root into the issuing mount. It also creates and imports a cross
// certificate, unless the mount already has one.
func (a *authority) crossSign(bao *openbao.Client) {
	bundle := x509util.EncodePEM(a.next)
	if a.crossCert() == nil {
		oldRoot := a.issuerWithKey(a.root)
		if !a.requireCAs(bao, oldRoot) {
			return
		}
		template, err := crossTemplate(a.next)
		if err != nil {
			bao.WithErrorPrefix("prepare the cross certificate").Fail(err)
			return
		}
		signed := bao.Apply(openbao.Write(oldRoot.Path()+"/sign-self-issued", openbao.Fields{"certificate": x509util.EncodePEM(template)}))
		bundle += fmt.Sprint(signed["certificate"])
	}
	bao.Apply(openbao.Write(a.mount+"/issuers/import/cert", openbao.Fields{"pem_bundle": bundle}))
}

// crossTemplate returns a copy of root with the serial number [issuer.CrossSerial], as input for
// OpenBao's sign-self-issued endpoint. That endpoint has no parameter for the serial number, and
// takes it from the input. It discards the input's signature, so the copy is signed with a
// throwaway key.
func crossTemplate(root *x509.Certificate) (*x509.Certificate, error) {
	throwaway, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := *root
	template.SerialNumber = issuer.CrossSerial(root)
	// Erlang/OTP 27.2 rejects a chain through a CA that has TLS usages but not digitalSignature.
	// The cross certificate needs no usages, because it is only used under the old root, whose
	// constraints apply.
	template.ExtKeyUsage = nil
	template.SignatureAlgorithm = x509.ECDSAWithSHA384
	parent := &x509.Certificate{RawSubject: root.RawSubject}
	der, err := x509.CreateCertificate(rand.Reader, &template, parent, root.PublicKey, throwaway)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// awaitOfflineSignature handles an old root whose key is not in OpenBao. If the plan already has
// steps, it notes that the operator must sign the new root afterwards. Otherwise it fails with a
// hint that lists the commands for signing offline.
func (r *Rotation) awaitOfflineSignature(a *authority) {
	if len(r.Steps) > 0 {
		r.Notef("the key of %q is not in OpenBao, so you must sign the new root yourself after this step. The key of the new root stays in OpenBao", x509util.CommonName(a.root))
		return
	}
	next := a.nextRootIssuer()
	if !a.requireCAs(r.Bao, next) {
		return
	}
	hint := strings.Join([]string{
		`sign the new root on the machine that has the old root's key, import the result, then run the same command again:`,
		withFieldFlag("certificate", termsafe.Command("bao", "read", next.Path()+"/json")) + " > new-root.pem",
		"echo authorityKeyIdentifier=keyid > cross.ext",
		"openssl x509 -in new-root.pem -CA OLD-ROOT.pem -CAkey OLD-ROOT.key -preserve_dates " +
			fmt.Sprintf("-set_serial 0x%x -extfile cross.ext -out cross.pem", issuer.CrossSerial(a.next)),
		termsafe.Command("bao", "write", a.mount+"/issuers/import/cert") + " pem_bundle=@cross.pem",
	}, "\n")
	missing := "has not signed"
	if a.findInMount(a.isCrossCert) != nil {
		missing = "has used the wrong serial number to cross-sign"
	}
	r.Bao.Failf(hint, "%q %s %q (SHA-256 %s), and its key is not in OpenBao", x509util.CommonName(a.root), missing, x509util.CommonName(a.next), x509util.Fingerprint(a.next))
}
