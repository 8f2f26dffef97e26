//! Encodes replies as bytes.
//!
//! The one place that knows what both protocols look like; the golden bytes of
//! each shape are in the tests below.

use crate::base::resp::Protocol::{self, Resp2, Resp3};
use crate::base::resp::{DoubleText, IntegerText, Reply};

const CRLF: &[u8] = b"\r\n";

/// The format prefix of a verbatim string.
const PLAIN_TEXT: &[u8] = b"txt:";

/// Appends replies to `out` in one protocol version.
pub(crate) struct Encoder<'o> {
    pub(crate) protocol: Protocol,
    pub(crate) out: &'o mut Vec<u8>,
}

impl Encoder<'_> {
    pub(crate) fn reply(&mut self, reply: &Reply) {
        match (reply, self.protocol) {
            (Reply::Simple(text), _) => self.simple(text),
            (Reply::Error(text), _) => self.error(text),
            (Reply::Integer(value), _) => self.line(b':', IntegerText::new(*value).as_bytes()),
            (Reply::Double(value), _) => self.double(DoubleText::new(*value).as_bytes()),
            (Reply::Decimal(text), _) => self.double(text.as_bytes()),
            (Reply::Boolean(value), Resp2) => self.line(b':', if *value { b"1" } else { b"0" }),
            (Reply::Boolean(value), Resp3) => self.line(b'#', if *value { b"t" } else { b"f" }),
            (Reply::Bulk(bytes), _) => self.bulk(bytes),
            (Reply::Null, Resp2) => self.line(b'$', b"-1"),
            (Reply::NullArray, Resp2) => self.line(b'*', b"-1"),
            (Reply::Null | Reply::NullArray, Resp3) => self.line(b'_', b""),
            (Reply::Array(items), _) | (Reply::Set(items) | Reply::Push(items), Resp2) => self.items(b'*', items),
            (Reply::Set(items), Resp3) => self.items(b'~', items),
            (Reply::Push(items), Resp3) => self.items(b'>', items),
            (Reply::Map(pairs) | Reply::Pairs(pairs), Resp2) => self.flat_pairs(b'*', 2 * pairs.len(), pairs),
            (Reply::Map(pairs) | Reply::Keyed(pairs), Resp3) => self.flat_pairs(b'%', pairs.len(), pairs),
            (Reply::Keyed(pairs), Resp2) | (Reply::Pairs(pairs), Resp3) => self.nested_pairs(pairs),
            (Reply::Attribute(_), Resp2) => {}
            (Reply::Attribute(pairs), Resp3) => self.flat_pairs(b'|', pairs.len(), pairs),
            (Reply::Verbatim(text), Resp2) => self.bulk(text.as_bytes()),
            (Reply::Verbatim(text), Resp3) => self.verbatim(text.as_bytes()),
        }
    }

    fn simple(&mut self, text: &str) {
        debug_assert!(!text.contains(['\r', '\n']), "a status is one line");
        self.line(b'+', text.as_bytes());
    }

    fn error(&mut self, text: &str) {
        self.out.push(b'-');
        self.out.extend(text.bytes().map(|byte| if CRLF.contains(&byte) { b' ' } else { byte }));
        self.out.extend_from_slice(CRLF);
    }

    fn double(&mut self, text: &[u8]) {
        match self.protocol {
            Resp2 => self.bulk(text),
            Resp3 => self.line(b',', text),
        }
    }

    #[inline]
    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(CRLF);
    }

    fn items(&mut self, kind: u8, items: &[Reply]) {
        self.header(kind, items.len());
        items.iter().for_each(|item| self.reply(item));
    }

    /// Writes a header with this count, and then both halves of each pair in turn.
    fn flat_pairs(&mut self, kind: u8, count: usize, pairs: &[(Reply, Reply)]) {
        self.header(kind, count);
        for (first, second) in pairs {
            self.reply(first);
            self.reply(second);
        }
    }

    /// Writes an array of arrays of two.
    fn nested_pairs(&mut self, pairs: &[(Reply, Reply)]) {
        self.header(b'*', pairs.len());
        pairs.iter().for_each(|pair| self.flat_pairs(b'*', 2, std::slice::from_ref(pair)));
    }

    fn verbatim(&mut self, text: &[u8]) {
        self.header(b'=', PLAIN_TEXT.len() + text.len());
        self.out.extend_from_slice(PLAIN_TEXT);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(CRLF);
    }

    #[inline]
    pub(crate) fn header(&mut self, kind: u8, count: usize) {
        // A copy of a fixed length needs no call, and most lengths are small.
        let digit = |place: usize| b'0' + (count / place % 10) as u8;
        match count {
            0..10 => self.out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1_000 => self.out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
            _ => self.line(kind, IntegerText::count(count).as_bytes()),
        }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(CRLF);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: Protocol) -> Vec<u8> {
        let mut out = Vec::new();
        reply.encode(protocol, &mut out);
        out
    }

    fn assert_golden(reply: Reply, resp2: &str, resp3: &str) {
        assert_eq!(String::from_utf8(encoded(&reply, Resp2)).unwrap(), resp2, "{reply:?}");
        assert_eq!(String::from_utf8(encoded(&reply, Resp3)).unwrap(), resp3, "{reply:?}");
    }

    fn assert_golden_in_both(reply: Reply, bytes: &str) {
        assert_golden(reply, bytes, bytes);
    }

    #[test]
    fn strings_errors_integers_and_arrays_are_the_same_in_resp2_and_resp3() {
        assert_golden_in_both(Reply::ok(), "+OK\r\n");
        assert_golden_in_both(Reply::syntax_error(), "-ERR syntax error\r\n");
        assert_golden_in_both(Reply::from(-42), ":-42\r\n");
        assert_golden_in_both(Reply::from(i64::MIN), ":-9223372036854775808\r\n");
        assert_golden_in_both(Reply::bulk("a\r\nb"), "$4\r\na\r\nb\r\n");
        assert_golden_in_both(Reply::bulk(""), "$0\r\n\r\n");
        assert_golden_in_both(Reply::array([1, 2]), "*2\r\n:1\r\n:2\r\n");
        assert_golden_in_both(Reply::Array(Vec::new()), "*0\r\n");
    }

    #[test]
    fn line_breaks_in_an_error_become_spaces() {
        let error = Reply::error("ERR unknown command 'a\r\n+OK\r\n'");
        assert_golden_in_both(error, "-ERR unknown command 'a  +OK  '\r\n");
    }

    #[test]
    fn a_double_is_a_bulk_string_in_resp2() {
        assert_golden(Reply::from(1.5), "$3\r\n1.5\r\n", ",1.5\r\n");
        assert_golden(Reply::from(10.0), "$2\r\n10\r\n", ",10\r\n");
        assert_golden(Reply::from(f64::INFINITY), "$3\r\ninf\r\n", ",inf\r\n");
        assert_golden(Reply::from(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
        assert_golden(Reply::from(f64::NAN), "$3\r\nnan\r\n", ",nan\r\n");
    }

    #[test]
    fn a_boolean_is_an_integer_in_resp2() {
        assert_golden(Reply::Boolean(true), ":1\r\n", "#t\r\n");
        assert_golden(Reply::Boolean(false), ":0\r\n", "#f\r\n");
    }

    #[test]
    fn resp2_has_two_nulls_and_resp3_has_one() {
        assert_golden(Reply::Null, "$-1\r\n", "_\r\n");
        assert_golden(Reply::NullArray, "*-1\r\n", "_\r\n");
    }

    #[test]
    fn a_map_is_a_flat_array_in_resp2() {
        let map = Reply::map([(Reply::bulk("a"), 1), (Reply::bulk("b"), 2)]);
        assert_golden(map, "*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:2\r\n", "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n:2\r\n");
        assert_golden(Reply::Map(Vec::new()), "*0\r\n", "%0\r\n");
        let pairs = Reply::Pairs(vec![(Reply::copied(b"m"), Reply::Double(1.5))]);
        assert_golden(pairs, "*2\r\n$1\r\nm\r\n$3\r\n1.5\r\n", "*1\r\n*2\r\n$1\r\nm\r\n,1.5\r\n");
    }

    #[test]
    fn keyed_replies_are_pairs_in_resp2_and_a_map_in_resp3() {
        let keyed = Reply::Keyed(vec![(Reply::copied(b"s"), Reply::Integer(1))]);
        assert_golden(keyed, "*1\r\n*2\r\n$1\r\ns\r\n:1\r\n", "%1\r\n$1\r\ns\r\n:1\r\n");
    }

    #[test]
    fn a_set_and_a_push_are_arrays_in_resp2() {
        assert_golden(Reply::set([1]), "*1\r\n:1\r\n", "~1\r\n:1\r\n");
        assert_golden(Reply::push([1]), "*1\r\n:1\r\n", ">1\r\n:1\r\n");
    }

    #[test]
    fn a_verbatim_text_is_a_bulk_string_in_resp2() {
        let reply = Reply::Verbatim("# Server\r\n".to_owned());
        assert_golden(reply, "$10\r\n# Server\r\n\r\n", "=14\r\ntxt:# Server\r\n\r\n");
    }

    #[test]
    fn nested_replies_also_fall_back_to_resp2_types() {
        let nested = Reply::array([Reply::set([0.5]), Reply::Null]);
        assert_golden(nested, "*2\r\n*1\r\n$3\r\n0.5\r\n$-1\r\n", "*2\r\n~1\r\n,0.5\r\n_\r\n");
    }

    #[test]
    fn encode_appends_to_the_buffer() {
        let mut out = b"+OK\r\n".to_vec();
        Reply::Null.encode(Resp2, &mut out);
        assert_eq!(out, b"+OK\r\n$-1\r\n");
    }

    /// Every shape, and one inside of another.
    fn every_shape() -> Vec<Reply> {
        let mut shapes = vec![
            Reply::ok(),
            Reply::error("ERR it says \r\n"),
            Reply::Integer(i64::MIN),
            Reply::Double(-1.7976931348623157e308),
            Reply::Double(f64::INFINITY),
            Reply::Double(f64::NEG_INFINITY),
            Reply::Double(f64::NAN),
            Reply::Boolean(true),
            Reply::bulk(&b"\x00\r\n\xff"[..]),
            Reply::Null,
            Reply::NullArray,
            Reply::array([1, 2, 3]),
            Reply::map([(1, 2.5), (2, 1e-9)]),
            Reply::set([1, 2, 3]),
            Reply::Verbatim("a\r\nb".to_owned()),
        ];
        shapes.push(Reply::Array(shapes.clone()));
        shapes.push(Reply::push([Reply::bulk("message"), Reply::bulk("hi")]));
        shapes
    }

    #[test]
    fn redis_protocol_crate_decodes_each_reply_type_in_resp2() {
        use redis_protocol::resp2::decode::decode;
        use redis_protocol::resp2::types::OwnedFrame;

        for reply in every_shape() {
            let out = encoded(&reply, Resp2);
            let (frame, len) = decode(&out).unwrap().unwrap();
            assert_eq!(len, out.len(), "{reply:?}");
            let is_match = match (&reply, &frame) {
                (Reply::Simple(text), OwnedFrame::SimpleString(read)) => text.as_bytes() == read,
                (Reply::Error(_), OwnedFrame::Error(read)) => read == "ERR it says   ",
                (Reply::Integer(value), OwnedFrame::Integer(read)) => value == read,
                (Reply::Boolean(value), OwnedFrame::Integer(read)) => i64::from(*value) == *read,
                (Reply::Double(value), OwnedFrame::BulkString(read)) => DoubleText::new(*value).as_bytes() == read,
                (Reply::Bulk(bytes), OwnedFrame::BulkString(read)) => bytes == read,
                (Reply::Verbatim(text), OwnedFrame::BulkString(read)) => text.as_bytes() == read,
                (Reply::Null | Reply::NullArray, OwnedFrame::Null) => true,
                (Reply::Map(pairs), OwnedFrame::Array(read)) => 2 * pairs.len() == read.len(),
                (Reply::Array(items) | Reply::Set(items) | Reply::Push(items), OwnedFrame::Array(read)) => {
                    items.len() == read.len()
                }
                _ => false,
            };
            assert!(is_match, "{reply:?} was read as {frame:?}");
        }
    }

    #[test]
    fn redis_protocol_crate_decodes_each_reply_type_in_resp3() {
        use redis_protocol::resp3::decode::complete::decode;
        use redis_protocol::resp3::types::OwnedFrame;

        for reply in every_shape() {
            let out = encoded(&reply, Resp3);
            let (frame, len) = decode(&out).unwrap().unwrap();
            assert_eq!(len, out.len(), "{reply:?}");
            let is_match = match (&reply, &frame) {
                (Reply::Simple(text), OwnedFrame::SimpleString { data, .. }) => text.as_bytes() == data,
                (Reply::Error(_), OwnedFrame::SimpleError { data, .. }) => data == "ERR it says   ",
                (Reply::Integer(value), OwnedFrame::Number { data, .. }) => value == data,
                (Reply::Boolean(value), OwnedFrame::Boolean { data, .. }) => value == data,
                (Reply::Double(value), OwnedFrame::Double { data, .. }) => {
                    value == data || (value.is_nan() && data.is_nan())
                }
                (Reply::Bulk(bytes), OwnedFrame::BlobString { data, .. }) => bytes == data,
                (Reply::Verbatim(text), OwnedFrame::VerbatimString { data, .. }) => text.as_bytes() == data,
                (Reply::Null | Reply::NullArray, OwnedFrame::Null) => true,
                (Reply::Map(pairs), OwnedFrame::Map { data, .. }) => pairs.len() == data.len(),
                (Reply::Array(items), OwnedFrame::Array { data, .. })
                | (Reply::Push(items), OwnedFrame::Push { data, .. }) => items.len() == data.len(),
                (Reply::Set(items), OwnedFrame::Set { data, .. }) => items.len() == data.len(),
                _ => false,
            };
            assert!(is_match, "{reply:?} was read as {frame:?}");
        }
    }
}
