package peer

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The handshake between the dialing client C and the accepting server S:
//
//	S -> C   S's nonce, 32 bytes
//	C -> S   version, kind, C's nonce; cluster ID, C's ID, wanted ID and wanted
//	         incarnation, each with a length byte; MAC of this message and S's nonce
//	S -> C   verdict; S's ID and incarnation, each with a length byte; MAC of
//	         this message and all earlier ones
//
// If both sides support TLS, each appends its certificate hash to its strings, and TLS follows (encrypt.go). For KindToken, C also
// appends the token's name.
//
// Each MAC is an HMAC-SHA256 keyed with the secret or the token's key. It covers a per-side label, which prevents reflection. S
// sends its second message only after verifying C's MAC.
const (
	version   = 1
	nonceSize = 32
	macSize   = sha256.Size

	labelClient = "codis peer client 1"
	labelServer = "codis peer server 1"
)

// verdict is the server's response to an authenticated client.
type verdict byte

const (
	verdictWelcome verdict = iota + 1
	verdictOtherCluster
	verdictOtherNode
	verdictOtherVersion
	// verdictRecovered means that the server's cluster was created from the client's by a quorum recovery.
	verdictRecovered
)

var (
	// ErrRefused is returned when the peer aborts the handshake, because it has a different secret or is not a node.
	ErrRefused = errors.New("the peer rejected the handshake: check that this is a codis peer port and that both nodes use the same secret")
	// ErrToken is returned when the peer does not recognize the token or is not a node.
	ErrToken = errors.New("the cluster does not recognize this token")
	// ErrSecret is returned when the peer fails to prove that it knows the secret.
	ErrSecret = errors.New("wrong secret, or not a codis node")
	// ErrOtherCluster is returned when the peer belongs to another cluster.
	ErrOtherCluster = errors.New("the peer belongs to another cluster")
	// ErrRecovered is returned when this node's cluster was recovered without it, and
	// the other side belongs to the recovered cluster.
	ErrRecovered = errors.New("the cluster was recovered without this node")
	// ErrOtherNode is returned when another node is at the address.
	ErrOtherNode = errors.New("another node is at this address")
	// ErrVersion is returned when the peer uses another version of the handshake.
	ErrVersion = errors.New("the peer uses a different version of the peer protocol")
)

// hello is the client's handshake message.
type hello struct {
	kind                                byte
	nonce                               [nonceSize]byte
	cluster, from, wanted, wantedIncarn string
	// certificate is the hash of the client's certificate, if kind has withTLS.
	certificate string
	// token is the name of a token, if kind is KindToken.
	token string
}

// Kind returns the connection kind without the withTLS flag.
func (h *hello) Kind() Kind { return Kind(h.kind &^ withTLS) }

// names returns the string fields in wire order.
func (h *hello) names() []*string {
	names := []*string{&h.cluster, &h.from, &h.wanted, &h.wantedIncarn}
	if h.kind&withTLS != 0 {
		names = append(names, &h.certificate)
	}
	if h.Kind() == KindToken {
		names = append(names, &h.token)
	}
	return names
}

func (h hello) append(dst []byte) ([]byte, error) {
	dst = append(dst, version, h.kind)
	dst = append(dst, h.nonce[:]...)
	for _, text := range h.names() {
		if len(*text) > 255 {
			return nil, fmt.Errorf("name of %d bytes", len(*text))
		}
		dst = append(append(dst, byte(len(*text))), *text...)
	}
	return dst, nil
}

// challenge runs the server side of the handshake. It returns the authenticated connection.
func (p *Port) challenge(raw net.Conn) (*conn, error) {
	if err := raw.SetDeadline(time.Now().Add(p.cfg.HandshakeTimeout)); err != nil {
		return nil, err
	}
	nonce := markedNonce()
	if _, err := raw.Write(nonce[:]); err != nil {
		return nil, err
	}
	h, text, err := readHello(raw)
	if err != nil {
		return nil, err
	}
	var mac [macSize]byte
	if _, err := io.ReadFull(raw, mac[:]); err != nil {
		return nil, err
	}
	keys, err := p.keysFor(h)
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(keys, func(key []byte) bool { return hmac.Equal(mac[:], macOf(key, labelClient, nonce[:], text)) })
	if at < 0 {
		return nil, ErrSecret
	}
	key := keys[at]
	v := p.judge(text[0], h)
	if own := p.clusterID.Load(); own != nil && RecoveredFrom(h.cluster, *own) && h.Kind() != KindToken && p.cfg.Superseded != nil {
		p.cfg.Superseded()
	}
	reply := []byte{byte(v)}
	names := []string{p.cfg.Self.ID, p.cfg.Self.Incarnation}
	if h.kind&withTLS != 0 {
		names = append(names, p.own.hash)
	}
	for _, name := range names {
		reply = append(append(reply, byte(len(name))), name...)
	}
	reply = append(reply, macOf(key, labelServer, nonce[:], text, reply)...)
	if _, err := raw.Write(reply); err != nil {
		return nil, err
	}
	if v != verdictWelcome {
		return nil, fmt.Errorf("node %s: %w", h.from, v.err())
	}
	if h.kind&withTLS != 0 {
		if raw, err = encrypt(tls.Server(raw, p.own.config(h.certificate))); err != nil {
			return nil, fmt.Errorf("node %s: %w", h.from, err)
		}
	}
	return &conn{Conn: raw, port: p, from: h.from, kind: h.Kind(), secret: key}, raw.SetDeadline(time.Time{})
}

// keysFor returns the MAC keys that a client may use: the secrets, or a token's key.
func (p *Port) keysFor(h hello) ([][]byte, error) {
	if h.Kind() != KindToken {
		return p.currentSecrets(), nil
	}
	if h.kind&withTLS == 0 || p.cfg.TokenKey == nil {
		return nil, ErrToken
	}
	key := p.cfg.TokenKey(h.token)
	if len(key) == 0 {
		return nil, ErrToken
	}
	return [][]byte{key}, nil
}

// judge decides whether to accept an authenticated client.
func (p *Port) judge(theirs byte, h hello) verdict {
	self, cluster := p.cfg.Self, p.clusterID.Load()
	switch {
	case theirs != version || h.Kind() != KindRaft && h.Kind() != KindRPC && h.Kind() != KindToken:
		return verdictOtherVersion
	case cluster != nil && RecoveredFrom(*cluster, h.cluster):
		return verdictRecovered
	case cluster == nil || *cluster != h.cluster:
		return verdictOtherCluster
	case h.wanted != self.ID || h.wantedIncarn != "" && h.wantedIncarn != self.Incarnation:
		return verdictOtherNode
	}
	return verdictWelcome
}

// introduce runs the client side of the handshake and returns the authenticated connection.
func (p *Port) introduce(raw net.Conn, secret []byte, to Identity, kind Kind) (net.Conn, error) {
	cluster := p.clusterID.Load()
	if cluster == nil {
		return nil, ErrOtherCluster
	}
	if err := raw.SetDeadline(time.Now().Add(p.cfg.HandshakeTimeout)); err != nil {
		return nil, err
	}
	var nonce [nonceSize]byte
	if _, err := io.ReadFull(raw, nonce[:]); err != nil {
		return nil, refused(err)
	}
	h := hello{
		kind: byte(kind), nonce: newNonce(),
		cluster: *cluster, from: p.cfg.Self.ID, wanted: to.ID, wantedIncarn: to.Incarnation, token: p.cfg.Token,
	}
	secured := len(secret) > 0 && isMarked(nonce[:]) // a cluster without a secret is loopback-only
	if kind == KindToken && !secured {
		return nil, ErrVersion
	}
	if secured {
		h.kind, h.certificate = h.kind|withTLS, p.own.hash
	}
	text, err := h.append(nil)
	if err != nil {
		return nil, err
	}
	if _, err := raw.Write(append(bytes.Clone(text), macOf(secret, labelClient, nonce[:], text)...)); err != nil {
		return nil, err
	}
	names := make([]string, 2, 3)
	if secured {
		names = names[:3]
	}
	v, err := readVerdict(raw, secret, nonce[:], text, names)
	switch {
	case kind == KindToken && errors.Is(err, ErrRefused):
		return nil, ErrToken
	case err != nil:
		return nil, err
	case v == verdictOtherNode:
		return nil, fmt.Errorf("%w: %s", ErrOtherNode, names[0])
	case v != verdictWelcome:
		return nil, v.err()
	}
	if secured {
		if raw, err = encrypt(tls.Client(raw, p.own.config(names[2]))); err != nil {
			return nil, err
		}
	}
	return raw, raw.SetDeadline(time.Time{})
}

// readVerdict reads and verifies the server's response, and stores its strings in names.
func readVerdict(raw net.Conn, secret, nonce, text []byte, names []string) (verdict, error) {
	reply := make([]byte, 1, 1+3*256)
	if _, err := io.ReadFull(raw, reply); err != nil {
		return 0, refused(err)
	}
	for i := range names {
		var err error
		if reply, names[i], err = readName(raw, reply); err != nil {
			return 0, refused(err)
		}
	}
	var mac [macSize]byte
	if _, err := io.ReadFull(raw, mac[:]); err != nil {
		return 0, refused(err)
	}
	if !hmac.Equal(mac[:], macOf(secret, labelServer, nonce, text, reply)) {
		return 0, ErrSecret
	}
	return verdict(reply[0]), nil
}

func readHello(r io.Reader) (hello, []byte, error) {
	text := make([]byte, 2+nonceSize, 512)
	if _, err := io.ReadFull(r, text); err != nil {
		return hello{}, nil, err
	}
	h := hello{kind: text[1], nonce: [nonceSize]byte(text[2:])}
	for _, name := range h.names() {
		var err error
		if text, *name, err = readName(r, text); err != nil {
			return hello{}, nil, err
		}
	}
	return h, text, nil
}

// readName reads a length-prefixed string, and appends its raw bytes to seen.
func readName(r io.Reader, seen []byte) ([]byte, string, error) {
	var buf [256]byte
	if _, err := io.ReadFull(r, buf[:1]); err != nil {
		return nil, "", err
	}
	length := int(buf[0])
	if _, err := io.ReadFull(r, buf[1:1+length]); err != nil {
		return nil, "", err
	}
	return append(seen, buf[:1+length]...), string(buf[1 : 1+length]), nil
}

// macOf returns the HMAC of a label and a list of parts.
func macOf(key []byte, label string, parts ...[]byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(label))
	for _, part := range parts {
		// Length prefixes make the concatenation unambiguous.
		h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(part))))
		h.Write(part)
	}
	return h.Sum(nil)
}

func newNonce() (nonce [nonceSize]byte) {
	rand.Read(nonce[:]) // never fails
	return nonce
}

func (v verdict) err() error {
	switch v {
	case verdictOtherCluster:
		return ErrOtherCluster
	case verdictOtherNode:
		return ErrOtherNode
	case verdictRecovered:
		return ErrRecovered
	}
	return ErrVersion
}

func refused(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return ErrRefused
	}
	return err
}

// generationMark separates a cluster's original ID from its number of quorum recoveries. Changing the ID locks out former members,
// and the shared prefix lets them recognize that their cluster was recovered.
const generationMark = "-r"

// NextGeneration returns the ID that a cluster gets when it is recovered.
func NextGeneration(cluster string) string {
	origin, number := generation(cluster)
	return origin + generationMark + strconv.Itoa(number+1)
}

// GenerationAt is like NextGeneration, but numbers the recovery by its time. So of two recoveries that do not know of each other, this
// one supersedes an earlier one, and any from NextGeneration.
func GenerationAt(cluster string, at time.Time) string {
	origin, number := generation(cluster)
	return origin + generationMark + strconv.Itoa(max(number+1, int(at.Unix())))
}

// generation splits a cluster ID into the original ID and the number of the last recovery,
// which is 0 for a cluster that was never recovered.
func generation(cluster string) (origin string, number int) {
	at := strings.LastIndex(cluster, generationMark)
	if at < 0 {
		return cluster, 0
	}
	number, err := strconv.Atoi(cluster[at+len(generationMark):])
	if err != nil || number < 1 {
		return cluster, 0
	}
	return cluster[:at], number
}

// RecoveredFrom reports whether cluster descends from old through one or more recoveries.
func RecoveredFrom(cluster, old string) bool {
	origin, number := generation(cluster)
	oldOrigin, oldNumber := generation(old)
	return old != "" && origin == oldOrigin && number > oldNumber
}
