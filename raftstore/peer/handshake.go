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
	"strconv"
	"strings"
	"time"
)

// The challenge, all integers big-endian, S the side that accepted:
//
//	S -> C   nonce of S, 32 bytes
//	C -> S   version, kind, nonce of C, then cluster ID, own ID, wanted ID, wanted
//	         incarnation, each with a length byte; MAC of all of it and of S's nonce
//	S -> C   verdict; own ID and incarnation with length bytes; MAC of that and of
//	         all that was sent before
//
// Where both know TLS, each adds the hash of its certificate to its names, and TLS follows
// (encrypt.go). A node that has no secret yet adds the name of a token (KindToken).
//
// Each MAC is an HMAC-SHA256 with the secret as key, or that of the token. It begins with a
// label of its side, so that a message of one side can't be sent back as the other side's. S
// sends its second message only after C's MAC was right.
const (
	version   = 1
	nonceSize = 32
	macSize   = sha256.Size

	labelClient = "codis peer client 1"
	labelServer = "codis peer server 1"
)

// verdict is what S answers to a peer that has proven that it knows the secret.
type verdict byte

const (
	verdictWelcome verdict = iota + 1
	verdictOtherCluster
	verdictOtherNode
	verdictOtherVersion
	// verdictRecovered: C's cluster was recovered, and S belongs to the recovered one.
	verdictRecovered
)

var (
	// ErrRefused is returned when the other side ended the challenge: it has
	// another secret, or it is not a node at all.
	ErrRefused = errors.New("the peer rejected the handshake: check that this is a codis peer port and that both nodes use the same secret")
	// ErrToken is returned when the other side does not know this side's token, or is no node.
	ErrToken = errors.New("the cluster does not recognize this token")
	// ErrSecret is returned when the other side could not prove that it knows the
	// secret.
	ErrSecret = errors.New("wrong secret, or not a codis node")
	// ErrOtherCluster is returned when the other side is a node of another cluster.
	ErrOtherCluster = errors.New("the peer belongs to another cluster")
	// ErrRecovered is returned when this node's cluster was recovered without it, and
	// the other side belongs to the recovered cluster.
	ErrRecovered = errors.New("the cluster was recovered without this node")
	// ErrOtherNode is returned when another node is at the address.
	ErrOtherNode = errors.New("another node is at this address")
	// ErrVersion is returned when the other side speaks another version of the
	// challenge.
	ErrVersion = errors.New("the peer uses a different version of the peer protocol")
)

// hello is C's message.
type hello struct {
	kind                                byte
	nonce                               [nonceSize]byte
	cluster, from, wanted, wantedIncarn string
	// certificate is the hash of C's, if kind says that TLS follows.
	certificate string
	// token is the name of a token, if kind is KindToken.
	token string
}

// Kind returns the kind without what is said of TLS.
func (h *hello) Kind() Kind { return Kind(h.kind &^ withTLS) }

// names returns the texts of a hello, in their order.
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

// challenge is S's side. It returns the connection to go on with, and what C has said.
func (p *Port) challenge(raw net.Conn) (net.Conn, hello, error) {
	if err := raw.SetDeadline(time.Now().Add(p.cfg.HandshakeTimeout)); err != nil {
		return nil, hello{}, err
	}
	nonce := markedNonce()
	if _, err := raw.Write(nonce[:]); err != nil {
		return nil, hello{}, err
	}
	h, text, err := readHello(raw)
	if err != nil {
		return nil, hello{}, err
	}
	var mac [macSize]byte
	if _, err := io.ReadFull(raw, mac[:]); err != nil {
		return nil, hello{}, err
	}
	key, err := p.keyFor(h)
	if err != nil {
		return nil, hello{}, err
	}
	if !hmac.Equal(mac[:], macOf(key, labelClient, nonce[:], text)) {
		return nil, hello{}, ErrSecret
	}
	v := p.judge(text[0], h)
	answer := []byte{byte(v)}
	names := []string{p.cfg.Self.ID, p.cfg.Self.Incarnation}
	if h.kind&withTLS != 0 {
		names = append(names, p.own.hash)
	}
	for _, name := range names {
		answer = append(append(answer, byte(len(name))), name...)
	}
	answer = append(answer, macOf(key, labelServer, nonce[:], text, answer)...)
	if _, err := raw.Write(answer); err != nil {
		return nil, hello{}, err
	}
	if v != verdictWelcome {
		return nil, hello{}, fmt.Errorf("node %s: %w", h.from, v.err())
	}
	if h.kind&withTLS != 0 {
		if raw, err = encrypt(tls.Server(raw, p.own.config(h.certificate))); err != nil {
			return nil, hello{}, fmt.Errorf("node %s: %w", h.from, err)
		}
	}
	return raw, h, raw.SetDeadline(time.Time{})
}

// keyFor returns what C has to know.
func (p *Port) keyFor(h hello) ([]byte, error) {
	if h.Kind() != KindToken {
		return p.cfg.Secret, nil
	}
	if h.kind&withTLS == 0 || p.cfg.TokenKey == nil {
		return nil, ErrToken
	}
	key := p.cfg.TokenKey(h.token)
	if len(key) == 0 {
		return nil, ErrToken
	}
	return key, nil
}

// judge decides about a peer that has proven that it knows the secret.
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

// introduce is C's side. It returns the connection to go on with.
func (p *Port) introduce(raw net.Conn, to Identity, kind Kind) (net.Conn, error) {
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
	secured := len(p.cfg.Secret) > 0 && isMarked(nonce[:]) // without a secret all is on one machine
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
	if _, err := raw.Write(append(bytes.Clone(text), macOf(p.cfg.Secret, labelClient, nonce[:], text)...)); err != nil {
		return nil, err
	}
	names := make([]string, 2, 3)
	if secured {
		names = names[:3]
	}
	v, err := p.readVerdict(raw, nonce[:], text, names)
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

// readVerdict also reads the names that come with it.
func (p *Port) readVerdict(raw net.Conn, nonce, text []byte, names []string) (verdict, error) {
	answer := make([]byte, 1, 1+3*256)
	if _, err := io.ReadFull(raw, answer); err != nil {
		return 0, refused(err)
	}
	for i := range names {
		var err error
		if answer, names[i], err = readName(raw, answer); err != nil {
			return 0, refused(err)
		}
	}
	var mac [macSize]byte
	if _, err := io.ReadFull(raw, mac[:]); err != nil {
		return 0, refused(err)
	}
	if !hmac.Equal(mac[:], macOf(p.cfg.Secret, labelServer, nonce, text, answer)) {
		return 0, ErrSecret
	}
	return verdict(answer[0]), nil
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

// readName reads a text with a length byte, and appends both to seen.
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

// macOf returns the MAC of some parts.
func macOf(key []byte, label string, parts ...[]byte) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(label))
	for _, part := range parts {
		// The lengths distinguish lists of parts that are equal when joined.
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

// When a cluster has lost its majority and is recovered from one directory, its ID
// changes: "-r" and a number are appended to the old one. So the old members, which
// may still come back, no longer belong to the cluster, but it can tell them that it
// was recovered.
const generationMark = "-r"

// NextGeneration returns the ID that a cluster gets when it is recovered.
func NextGeneration(cluster string) string {
	origin, number := generation(cluster)
	return origin + generationMark + strconv.Itoa(number+1)
}

// generation splits a cluster ID into the original ID and the number of recoveries,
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

// RecoveredFrom says whether a cluster is a recovery of another one, directly or not.
func RecoveredFrom(cluster, old string) bool {
	origin, number := generation(cluster)
	oldOrigin, oldNumber := generation(old)
	return old != "" && origin == oldOrigin && number > oldNumber
}
