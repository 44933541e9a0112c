//! The overloads of all functions, for type checking.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::types::{self, Type};

/// Global functions are written `name(arguments)result`, and member functions `type:name(arguments)result`.
const ALL: &str = "
    !_(bool)bool @not_strictly_false(bool)bool -_(int)int -_(double)double
    _+_(bytes,bytes)bytes _+_(int,int)int _+_(uint,uint)uint _+_(double,double)double _+_(string,string)string
    _+_(list<A>,list<A>)list<A> _+_(duration,duration)duration _+_(timestamp,duration)timestamp
    _+_(duration,timestamp)timestamp
    _-_(int,int)int _-_(uint,uint)uint _-_(double,double)double _-_(duration,duration)duration
    _-_(timestamp,duration)timestamp _-_(timestamp,timestamp)duration
    _*_(int,int)int _*_(uint,uint)uint _*_(double,double)double
    _/_(int,int)int _/_(uint,uint)uint _/_(double,double)double _%_(int,int)int _%_(uint,uint)uint
    _==_(A,A)bool _!=_(A,A)bool _?_:_(bool,A,A)A @in(A,list<A>)bool @in(A,map<A,B>)bool
    _[_](list<A>,int)A _[_](map<A,B>,A)B
    _[_](optional_type<list<A>>,int)optional_type<A> _[_](optional_type<map<A,B>>,A)optional_type<B>
    _[?_](list<A>,int)optional_type<A> _[?_](map<A,B>,A)optional_type<B>
    _[?_](optional_type<list<A>>,int)optional_type<A> _[?_](optional_type<map<A,B>>,A)optional_type<B>
    size(string)int size(bytes)int size(list<A>)int size(map<A,B>)int
    string:size()int bytes:size()int list<A>:size()int map<A,B>:size()int
    type(A)type<A> dyn(A)dyn bool(bool)bool bool(string)bool bytes(bytes)bytes bytes(string)bytes
    double(double)double double(int)double double(uint)double double(string)double
    int(int)int int(uint)int int(double)int int(string)int int(duration)int int(timestamp)int
    uint(uint)uint uint(int)uint uint(double)uint uint(string)uint
    string(string)string string(bool)string string(bytes)string string(double)string string(int)string
    string(uint)string string(duration)string string(timestamp)string string(net.IP)string string(net.CIDR)string
    duration(duration)duration duration(string)duration duration(int)duration
    timestamp(timestamp)timestamp timestamp(string)timestamp timestamp(int)timestamp
    matches(string,string)bool string:matches(string)bool string:contains(string)bool string:startsWith(string)bool
    string:endsWith(string)bool string:find(string)string string:findAll(string)list<string>
    string:findAll(string,int)list<string>
    string:charAt(int)string string:lowerAscii()string string:upperAscii()string string:trim()string
    string:format(list<dyn>)string string:replace(string,string)string string:replace(string,string,int)string
    string:split(string)list<string> string:split(string,int)list<string> string:substring(int)string
    string:substring(int,int)string list<string>:join()string list<string>:join(string)string
    string:indexOf(string)int string:indexOf(string,int)int list<A>:indexOf(A)int
    string:lastIndexOf(string)int string:lastIndexOf(string,int)int list<A>:lastIndexOf(A)int
    list<int>:sum()int list<uint>:sum()uint list<double>:sum()double list<duration>:sum()duration
    list<list<A>>:flatten()list<A> list<dyn>:flatten(int)list<dyn>
    list<A>:slice(int,int)list<A> list<A>:reverse()list<A> list<A>:distinct()list<A>
    lists.range(int)list<int> strings.quote(string)string
    sets.contains(list<A>,list<A>)bool sets.equivalent(list<A>,list<A>)bool sets.intersects(list<A>,list<A>)bool
    optional.of(A)optional_type<A> optional.ofNonZeroValue(A)optional_type<A> optional.none()optional_type<A>
    optional_type<A>:hasValue()bool optional_type<A>:value()A optional_type<A>:orValue(A)A
    optional_type<A>:or(optional_type<A>)optional_type<A>
    list<A>:first()optional_type<A> list<A>:last()optional_type<A>
    list<optional_type<A>>:unwrapOpt()list<A> optional.unwrap(list<optional_type<A>>)list<A>
    isURL(string)bool url(string)kubernetes.URL kubernetes.URL:getScheme()string kubernetes.URL:getHost()string
    kubernetes.URL:getHostname()string kubernetes.URL:getPort()string kubernetes.URL:getEscapedPath()string
    kubernetes.URL:getQuery()map<string,list<string>>
    isIP(string)bool ip(string)net.IP net.CIDR:ip()net.IP ip.isCanonical(string)bool net.IP:family()int
    net.IP:isUnspecified()bool net.IP:isLoopback()bool net.IP:isLinkLocalMulticast()bool
    net.IP:isLinkLocalUnicast()bool net.IP:isGlobalUnicast()bool
    isCIDR(string)bool cidr(string)net.CIDR net.CIDR:containsIP(string)bool net.CIDR:containsIP(net.IP)bool
    net.CIDR:containsCIDR(string)bool net.CIDR:containsCIDR(net.CIDR)bool net.CIDR:prefixLength()int
    net.CIDR:masked()net.CIDR
    isQuantity(string)bool quantity(string)kubernetes.Quantity sign(kubernetes.Quantity)int
    kubernetes.Quantity:sign()int
    kubernetes.Quantity:isInteger()bool kubernetes.Quantity:asInteger()int
    kubernetes.Quantity:asApproximateFloat()double
    kubernetes.Quantity:add(kubernetes.Quantity)kubernetes.Quantity kubernetes.Quantity:add(int)kubernetes.Quantity
    kubernetes.Quantity:sub(kubernetes.Quantity)kubernetes.Quantity kubernetes.Quantity:sub(int)kubernetes.Quantity
    kubernetes.Quantity:isGreaterThan(kubernetes.Quantity)bool kubernetes.Quantity:isLessThan(kubernetes.Quantity)bool
    kubernetes.Quantity:compareTo(kubernetes.Quantity)int
    isSemver(string)bool isSemver(string,bool)bool semver(string)kubernetes.Semver semver(string,bool)kubernetes.Semver
    kubernetes.Semver:major()int kubernetes.Semver:minor()int kubernetes.Semver:patch()int
    kubernetes.Semver:isGreaterThan(kubernetes.Semver)bool kubernetes.Semver:isLessThan(kubernetes.Semver)bool
    kubernetes.Semver:compareTo(kubernetes.Semver)int
    jsonpatch.escapeKey(string)string
    format.named(string)optional_type<kubernetes.NamedFormat>
    kubernetes.NamedFormat:validate(string)optional_type<list<string>>
";
const FORMATS: &str = "dns1123Label dns1123Subdomain dns1035Label qualifiedName dns1123LabelPrefix \
                       dns1123SubdomainPrefix dns1035LabelPrefix labelValue uri uuid byte date datetime";
const ORDERED: [&str; 5] = ["bool", "string", "bytes", "timestamp", "duration"];
const NUMBERS: [&str; 3] = ["int", "uint", "double"];
const AUTHORIZER: [(&str, &str, usize, &str); 14] = [
    ("Authorizer", "path", 1, "kubernetes.authorization.PathCheck"),
    ("Authorizer", "group", 1, "kubernetes.authorization.GroupCheck"),
    ("Authorizer", "serviceAccount", 2, "kubernetes.authorization.Authorizer"),
    ("GroupCheck", "resource", 1, "kubernetes.authorization.ResourceCheck"),
    ("ResourceCheck", "subresource", 1, "kubernetes.authorization.ResourceCheck"),
    ("ResourceCheck", "namespace", 1, "kubernetes.authorization.ResourceCheck"),
    ("ResourceCheck", "name", 1, "kubernetes.authorization.ResourceCheck"),
    ("ResourceCheck", "fieldSelector", 1, "kubernetes.authorization.ResourceCheck"),
    ("ResourceCheck", "labelSelector", 1, "kubernetes.authorization.ResourceCheck"),
    ("PathCheck", "check", 1, "kubernetes.authorization.Decision"),
    ("ResourceCheck", "check", 1, "kubernetes.authorization.Decision"),
    ("Decision", "allowed", 0, "bool"),
    ("Decision", "errored", 0, "bool"),
    ("Decision", "reason", 0, "string"),
];

#[derive(Debug)]
pub struct Signature {
    pub is_member: bool,
    /// The parameter types. The receiver of a member function comes first.
    pub parameters: Vec<Type>,
    pub result_type: Type,
}

/// The maximum number of type parameters in a signature.
pub const TYPE_PARAMETERS_MAX: usize = 2;

type Table = HashMap<String, Vec<Signature>>;

static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let mut table = Table::new();
    let mut add = |name: &str, is_member, parameters, result_type| {
        table.entry(name.to_owned()).or_default().push(Signature { is_member, parameters, result_type });
    };
    for text in ALL.split_whitespace() {
        let (head, rest) = text.split_once('(').expect("has arguments");
        let (parameters, result_type) = rest.split_once(')').expect("has a result");
        // The colon in `_?_:_` does not separate a receiver.
        let (of, name) = head.split_once(':').filter(|_| !head.starts_with('_')).unwrap_or(("", head));
        let parameters = types::list(of).chain(types::list(parameters)).map(Type::read).collect();
        add(name, !of.is_empty(), parameters, Type::read(result_type));
    }
    for name in ["_<_", "_<=_", "_>_", "_>=_"] {
        let same = ORDERED.map(|kind| (kind, kind)).into_iter();
        let pairs = NUMBERS.into_iter().flat_map(|a| NUMBERS.map(|b| (a, b)));
        for (a, b) in same.chain(pairs) {
            add(name, false, vec![Type::named(a), Type::named(b)], Type::named("bool"));
        }
    }
    for item in NUMBERS.into_iter().chain(ORDERED).map(Type::named) {
        let list = Type::with("list", vec![item.clone()]);
        let results = [("isSorted", Type::named("bool")), ("min", item.clone()), ("max", item), ("sort", list.clone())];
        for (name, result_type) in results {
            add(name, true, vec![list.clone()], result_type);
        }
    }
    for part in ["FullYear", "Month", "DayOfYear", "DayOfMonth", "Date", "DayOfWeek"] {
        for zone in [None, Some("string")] {
            let parameters = Some("timestamp").into_iter().chain(zone).map(Type::named).collect();
            add(&format!("get{part}"), true, parameters, Type::named("int"));
        }
    }
    for part in ["Hours", "Minutes", "Seconds", "Milliseconds"] {
        for parameters in [&["timestamp"][..], &["timestamp", "string"], &["duration"]] {
            let parameters = parameters.iter().map(|name| Type::named(name)).collect();
            add(&format!("get{part}"), true, parameters, Type::named("int"));
        }
    }
    for name in FORMATS.split_whitespace() {
        add(&format!("format.{name}"), false, Vec::new(), Type::named("kubernetes.NamedFormat"));
    }
    let error = ("Decision", "error", 0, "string");
    for (of, name, texts, result_type) in AUTHORIZER.into_iter().chain([error]) {
        let own = Type::Named(format!("kubernetes.authorization.{of}").into(), Vec::new());
        let parameters = Some(own).into_iter().chain((0..texts).map(|_| Type::named("string"))).collect();
        add(name, true, parameters, Type::named(result_type));
    }
    table
});

pub fn of(function: &str) -> Option<&'static [Signature]> {
    TABLE.get(function).map(Vec::as_slice)
}
