// SPDX-License-Identifier: Apache-2.0

package names

import (
	attest "funlab.casa/omen/attest"
	vendors "funlab.casa/omen/attest/vendors"
	time "time"
)

var _ = vendors.Certificate{}

func _(v string)         { x := vendors.Certificate{Vendor: v}; v = *same(&v, &x.Vendor) }
func _(v string)         { x := vendors.Certificate{Subject: v}; v = *same(&v, &x.Subject) }
func _(v string)         { x := vendors.Certificate{SHA256: v}; v = *same(&v, &x.SHA256) }
func _(v string)         { x := vendors.Certificate{Use: v}; v = *same(&v, &x.Use) }
func _(v attest.EKClass) { x := vendors.Certificate{Class: v}; v = *same(&v, &x.Class) }
func _(v time.Time)      { x := vendors.Certificate{NotAfter: v}; v = *same(&v, &x.NotAfter) }
func _(v string)         { x := vendors.Certificate{Source: v}; v = *same(&v, &x.Source) }
func _(v string)         { x := vendors.Certificate{Path: v}; v = *same(&v, &x.Path) }
func _(v string)         { x := vendors.Certificate{AlsoIn: v}; v = *same(&v, &x.AlsoIn) }
func _(v string)         { x := vendors.Certificate{Note: v}; v = *same(&v, &x.Note) }
func _(v []byte)         { x := vendors.Certificate{DER: v}; v = *same(&v, &x.DER) }

var _ func() []byte = vendors.Intermediates
var _ func() ([]vendors.Certificate, error) = vendors.List
var _ func(attest.EKClass) []byte = vendors.Roots
