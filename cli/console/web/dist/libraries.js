var ie,Di,ou,Wt,co,Sn,Li,vn,Fi,po,ao,zi,Jl=Symbol.for("pv"),xn={},bn=[],iu=/^m(i|n|o|s|text|space)$/,ho=Array.isArray,kn=bn.slice,It=Object.assign;function el(e){
e&&e.parentNode&&e.remove()}function vc(e,t,l){var n,i,s,u={},a=arguments.length;for(s in t)s=="key"?n=t[s]:s=="ref"&&typeof e!="function"?i=t[s]:u[s]=t[s];return a>
2&&(u.children=a>3?kn.call(arguments,2):l),tl(e,u,n,i,null)}function yc(e,t,l){var n,i,s,u=It({},e.props),a=arguments.length;for(s in t)s=="key"?n=t[s]:s=="ref"&&
typeof e.type!="function"?i=t[s]:u[s]=t[s];return a>2&&(u.children=a>3?kn.call(arguments,2):l),tl(e.type,u,n!==void 0?n:e.key,i!==void 0?i:e.ref,null)}function tl(e,t,l,n,i){
var s={type:e,props:t,key:l,ref:n,__k:null,__:null,__b:0,__e:null,__c:null,constructor:Jl,__v:i||++Di,__i:-1,__u:0};return!i&&ie.vnode&&ie.vnode(s),s}function wc(){
return{current:null}}function El(e){return e.children}function yn(e,t){this.props=e,this.context=t,this.__g=0}function ll(e,t){if(t!=null){for(var l;t<e.__k.length;t++)
if((l=e.__k[t])&&l.__e)return l.__e;if(typeof e.type!="function"||e.props.__P)return null}return e.__&&ll(e.__,e.__i+1)}function _o(e){(8&e.__g||(e.__g|=8,Wt.push(
e),Sn++))&&co==ie.debounceRendering||((co=ie.debounceRendering)||queueMicrotask)(Ri)}function Ri(){try{for(var e,t,l,n,i,s,u,a=1;Wt.length;)if(ie.__k&&ie.__k(),
Wt.length>a&&Wt.sort(Li),e=Wt.shift(),a=Wt.length,e&&8&e.__g&&(i=e.__P)&&(n=(t=e.__v).__e,s=[],u=[],(l=It({constructor:Jl},t)).__v=t.__v+1,ie.vnode&&ie.vnode(l),
mo(i,l,t,e.__n,i.namespaceURI,32&t.__u?[n]:null,s,n||ll(t),32&t.__u,u),l.__v=t.__v,l.__.__k[l.__i]=l,Oi(s,l,u),t.__=t.__e=null,l.__e!=n))for(;(l=l.__)&&l.__c&&!l.
props.__P;)l.__e=null,l.__k.some(function(_){return _&&(l.__e=_.__e)})}finally{(Sn=Wt.length)&&(co||queueMicrotask)(Ri)}}function Hi(e,t,l,n,i,s,u,a,_,h,d){var m,
v,g,A,E,P,D,S=n.__k||bn;for(ho(t)||(t=[t]),_=ru(l,t,S,_,P=t.length),m=0;m<P;m++)(g=l.__k[m])!=null&&(v=~g.__i&&S[g.__i]||xn,g.__i=m,D=mo(e,g,v,i,s,u,a,_,h,d),A=
g.__e,(v.ref!=g.ref||8&v.__u)&&(v.ref&&go(v.ref,null,g,v),g.ref&&d.push(g.ref,g.__c||A,g)),E=E||A,!(4&g.__u)||g.__v&&_&&_==v.__e&&typeof g.type=="function"?typeof g.
type=="function"&&D!==void 0?_=D:A&&(_=A.nextSibling):_=Vi(g,_,e,!v.__v),v.__&&(v.__=v.__e=null),g.__u&=-21);return l.__e=E,_}function ru(e,t,l,n,i){var s,u,a,_,
h,d,m,v,g,A=l.length,E=A,P=0,D=0,S=e.__k=Array(i);for(s=0;s<i;s++)(u=t[s])!=null&&typeof u!="boolean"&&typeof u!="function"?(typeof u!="object"||u.constructor===
String?u=S[s]=tl(null,u):ho(u)?u=S[s]=tl(El,{children:u}):u.constructor===Jl&&u.__b?u=S[s]=tl(u.type,u.props,u.key,u.ref,u.__v):S[s]=u,_=s+P,u.__=e,u.__b=e.__b+
1,a=null,~(h=u.__i=uu(u,l,_,E))&&(E--,(a=l[h])&&(a.__u|=2)),a&&a.__v?(u.__u|=16,h==_-1?P--:h==_+1?P++:h!=_&&(h>_?P--:P++,D=1)):(~h||(i>A?P--:i<A&&P++),typeof u.
type!="function"&&(u.__u|=4))):S[s]=null;if(D){for(d=[],m=[],s=0;s<i;s++)if((u=S[s])&&16&u.__u){for(P=0,v=d.length;P<v;)d[g=P+v>>1]<u.__i?P=g+1:v=g;d[P]=u.__i,m[s]=
P+1}for(P=d.length;s--;)m[s]&&(m[s]==P?P--:S[s].__u|=4)}if(E)for(s=0;s<A;s++)!(a=l[s])||2&a.__u||(a.__e==n&&(n=ll(a)),vo(a,a));return n}function Vi(e,t,l,n){var i,
s,u,a,_;if(typeof e.type=="function"){if(e.props.__P)return t;if(i=e.__k)for(s=0;s<i.length;s++)(u=i[s])&&(u.__=e,t=Vi(u,t,l,!1));return t}for(t&&!t.parentNode&&
(t=ll(e))&&!t.parentNode&&(t=null),a=e.__e,_=t;_&&_.nodeType==8;)_=_.nextSibling;for(a!=_&&(!n&&l.moveBefore&&a.parentNode?l.moveBefore(a,t):l.insertBefore(a,t||
null)),t=a;(t=t&&t.nextSibling)&&t.nodeType==8&&!t.data.startsWith("$s"););return t}function su(e,t){return t=t||[],e!=null&&typeof e!="boolean"&&(ho(e)?e.some(
function(l){su(l,t)}):t.push(e)),t}function uu(e,t,l,n){var i,s=e.key,u=e.type,a=t[l],_=a&&!(2&a.__u);if(a===null&&s==null||_&&s==a.key&&u==a.type)return l;if(n>
(_?1:0)){for(i=l-1;i>=0;i--)if((a=t[i])&&!(2&a.__u)&&s==a.key&&u==a.type)return i;for(i=l+1;i<t.length;i++)if((a=t[i])&&!(2&a.__u)&&s==a.key&&u==a.type)return i}
return-1}function Ei(e,t,l){l==null&&(l=""),t[0]=="-"?e.setProperty(t,l):e[t]=l}function gn(e,t,l,n,i){var s,u;if(t=="style")if(typeof l=="string")e.style.cssText=
l;else{if(typeof n=="string"&&(e.style.cssText=n=""),n)for(t in n)l&&t in l||Ei(e.style,t);if(l)for(t in l)n&&l[t]===n[t]||Ei(e.style,t,l[t])}else if(t[0]=="o"&&
t[1]=="n")typeof l!="function"&&(l=null),(e.__e||(e.__e={}))[t]=l,l&&typeof n=="function"||(u=ao[t]||(ao[t]=fu(t)),(e.__a||(e.__a={}))[t]=po,s=t!=(t=t.replace(Fi,
"$1")),(t=t.slice(2))[0]<"a"&&(t=t.toLowerCase()),l?e.addEventListener(t,u,s):e.removeEventListener(t,u,s));else{if(i=="http://www.w3.org/2000/svg")t=t.replace(
/xlink(H|:h)/,"h").replace(/sName$/,"s");else if(t!="width"&&t!="height"&&t!="href"&&t!="list"&&t!="form"&&t!="tabIndex"&&t!="download"&&t!="rowSpan"&&t!="colSp\
an"&&t!="role"&&t!="popover"&&t in e)try{return void(e[t]=l??"")}catch{}if(typeof l=="function")return;l==null||l===!1&&t[4]!="-"?e.removeAttribute(t):e.setAttribute(
t,t=="popover"&&l==1?"":l)}}function fu(e){return function(t){var l=this.__e;if(l){if(l=l[e],t[vn]==null)t[vn]=po++;else if(t[vn]<this.__a[e])return;return l(ie.
event?ie.event(t):t)}}}function mo(e,t,l,n,i,s,u,a,_,h){var d,m,v,g,A,E,P,D,S,F,b,k,w,L,V,I,W,M,Y=t.type;if(t.constructor!==Jl)return null;128&l.__u&&(_=32&l.__u,
d=l.__c.__z)&&(t.__u|=_,m=s=[],d.nodeType==8?a=wn(d,s):s.push(d),a=s[0]||a),(d=ie.__b)&&d(t);e:if(typeof Y=="function"){v=u.length;try{if(D=t.props,S=(d=Y.prototype)&&
d.render,F=(d=Y.contextType)&&n[d.__c],b=d?F?F.props.value:d.__:n,(g=l.__c)?(t.__c=g,2&g.__g&&(g.__g|=1)):(S?t.__c=g=new Y(D,b):(t.__c=g=new yn(D,b),g.constructor=
Y,g.render=au),F&&F.sub(g),g.state||(g.state={}),g.__n=n,g.__g|=8,g.__h=[],g.__k=[]),S&&(g.__s||(g.__s=g.state),Y.getDerivedStateFromProps&&(g.__s==g.state&&(g.
__s=It({},g.__s)),It(g.__s,Y.getDerivedStateFromProps(D,g.__s)))),A=g.props,E=g.state,g.__v=t,l.__c){if(D!==A&&S&&!Y.getDerivedStateFromProps&&g.componentWillReceiveProps&&
g.componentWillReceiveProps(D,b),t.__v==l.__v&&!(8&g.__g)||!(4&g.__g)&&g.shouldComponentUpdate&&g.shouldComponentUpdate(D,g.__s,b)===!1){t.__v!=l.__v&&(g.props=
D,g.state=g.__s,g.__g&=-9),t.__e=l.__e,t.__k=l.__k,t.__k.some(function(z){z&&(z.__=t)}),bn.push.apply(g.__h,g.__k),g.__k=[],g.__h.length&&u.push(g),a=ll(l);break e}
g.componentWillUpdate&&g.componentWillUpdate(D,g.__s,b),S&&g.componentDidUpdate&&g.__h.push(function(){g.componentDidUpdate(A,E,P)})}else S&&!Y.getDerivedStateFromProps&&
g.componentWillMount&&g.componentWillMount(),S&&g.componentDidMount&&g.__h.push(g.componentDidMount);g.context=b,g.props=D,g.__P=e,g.__g&=-5,k=ie.__r,w=S?1:25;do
g.__g&=-9,k&&k(t),d=g.render(g.props,g.state=g.__s,g.context);while(8&g.__g&&--w);S&&(bn.push.apply(g.__h,g.__k),g.__k=[]),g.state=g.__s,g.getChildContext&&(n=It(
{},n,g.getChildContext())),S&&l.__c&&g.getSnapshotBeforeUpdate&&(P=g.getSnapshotBeforeUpdate(A,E)),L=d&&d.type===El&&d.key==null?d.props.children:d,D.__P&&(d=a,
i=(e=D.__P).namespaceURI,_=s=null,l.props&&l.props.__P!=e&&(l.__k.some(function(z){z&&vo(z,z)}),l.__k=null),a=l.__k&&ll(l,0)),a=Hi(e,L,t,l,n,i,s,u,a,_,h),D.__P&&
(t.__e=null,a=d),t.__u&=-161,m&&m.some(el),g.__h.length&&u.push(g),1&g.__g&&(g.__g&=-4)}catch(z){if(u.length=v,t.__v=null,_||s)if(z&&z.then){if(t.__u|=128|_,s){
for(~(W=s.indexOf(a||void 0))||(W=s.length);(M=s[W-1])&&M.nodeType==8;)W--;for(;W<s.length;W++)if(M=s[W])if(s[W]=null,V){if(M==I)break}else{if(M.nodeType!=8)break;
M.data.startsWith("$s")&&(I=wn(V=M))}}if(!V){for(;a&&a.nodeType==8&&a.nextSibling;)a=a.nextSibling;V=a}(d=wn(V=t.__c.__z||(t.__c.__z=V)))?(t.__e=V,a=d):t.__e=a,
a=a&&a.nextSibling}else s&&s.some(el);else t.__e=l.__e;t.__k||(t.__k=l.__k||[]),t.__k.some(function(j){j&&(j.__=t)}),z&&z.then||Ni(t),(d=l.__c)&&d.__v!=t&&((t.__c=
d).__v=t),ie.__e(z,t,l)}}else a=t.__e=cu(l.__e,t,l,n,i,s,u,_,h,e);return(d=ie.diffed)&&d(t),a}function wn(e,t){if(e&&e.nodeType==8&&e.data.startsWith("$s"))for(var l=1;e=
e.nextSibling;){if(e.nodeType==8){if(e.data.startsWith("$s"))l++;else if(e.data.startsWith("/$s")&&!--l)return e}t&&t.push(e)}}function Ni(e){e&&(e.__c&&(e.__c.
__g|=4),e.__k&&e.__k.some(Ni))}function Oi(e,t,l){for(var n=0;n<l.length;)go(l[n++],l[n++],l[n++]);ie.__c&&ie.__c(t,e),e.some(function(i){try{e=i.__h,i.__h=[],e.
some(function(s){s.call(i)})}catch(s){ie.__e(s,i.__v)}})}function cu(e,t,l,n,i,s,u,a,_,h){var d,m,v,g,A,E,P,D,S=l.props||xn,F=t.props,b=t.type;if(b=="svg"?i="ht\
tp://www.w3.org/2000/svg":b=="math"?i="http://www.w3.org/1998/Math/MathML":i||(i="http://www.w3.org/1999/xhtml"),s){for(d=0;d<s.length;d++)if((A=s[d])&&(b?A.localName==
b:A.nodeType==3)){e=A,s[d]=null;break}}if(!e){if(D=h.ownerDocument||document,!b)return D.createTextNode(F);e=D.createElementNS(i,b,F.is?F:h),a&&(ie.__m&&ie.__m(
t,s),a=!1),s=null}if(b){if(h=b=="template"&&e.content||e,s=b=="textarea"&&F.defaultValue!=null?null:s&&kn.call(h.childNodes),!a&&s)for(S={},d=0;d<e.attributes.length;d++)
S[(A=e.attributes[d]).name]=A.value;for(d in S)A=S[d],d=="dangerouslySetInnerHTML"?v=A:d=="children"||d in F||d=="value"&&"defaultValue"in F||d=="checked"&&"def\
aultChecked"in F||gn(e,d,null,A,i);for(d in F)A=F[d],d=="children"?g=A:d=="dangerouslySetInnerHTML"?m=A:d=="value"?E=A:d=="checked"?P=A:a&&typeof A!="function"||
S[d]===A||gn(e,d,A,S[d],i);m?(a||v&&(m.__html==v.__html||m.__html==e.innerHTML)||(e.innerHTML=m.__html),t.__k=[]):(v&&(e.textContent=""),(b=="foreignObject"||i==
"http://www.w3.org/1998/Math/MathML"&&iu.test(b))&&(i="http://www.w3.org/1999/xhtml"),Hi(h,g,t,l,n,i,s,u,s?s[0]:l.__k&&ll(l,0),a,_),s&&s.some(el)),a&&b!="textar\
ea"||(d="value",b=="progress"&&E==null?e.removeAttribute(d):E==null||E===e[d]&&(b!="progress"||E)||gn(e,d,E,S[d],i),d="checked",P!=null&&P!=e[d]&&gn(e,d,P,S[d],
i))}else S===F||a&&e.data==F||(e.data=F);return e}function go(e,t,l,n){try{typeof e=="function"?t?t.__x=e(t)||1:n&&(n=n.__c||n.__e)&&(t=n.__x)&&(n.__x=null,typeof t==
"function"?t():e(null)):e.current=t}catch(i){ie.__e(i,l)}}function vo(e,t,l){var n,i,s,u;if(ie.unmount&&ie.unmount(e),!(n=e.ref)||n.current&&n.current!=e.__e||go(
n,null,t,e),n=e.__c){if(n.componentWillUnmount)try{n.componentWillUnmount()}catch(a){ie.__e(a,t)}n.__P=n.__n=null}if(n=e.__k)for(u=0;u<n.length;u++)n[u]&&vo(n[u],
t,typeof e.type!="function"||l&&!e.props.__P);l||((n=e.__c)&&(n=n.__z)&&(i=wn(n,s=[]))&&(n==e.__e&&s.some(el),el(i),el(n)),el(e.__e)),e.__e=e.__c=e.__=null}function au(e,t,l){
return this.constructor(e,l)}function _u(e,t){var l,n,i,s;ie.__&&ie.__(e,t),t.nodeType==9&&(t=t.documentElement),n=(l=e&&32&e.__u)?null:t.__k,t.__k=tl(El,{children:[
e]}),i=[],s=[],mo(t,t.__k,n||xn,xn,t.namespaceURI,n?null:t.firstChild?kn.call(t.childNodes):null,i,n?n.__e:t.firstChild,l,s),Oi(i,t.__k,s),t.__k.props.children=
null}function Sc(e,t){e&&typeof e=="object"&&(e.__u|=32),_u(e,t)}function xc(e){function t(l){var n,i;return this.getChildContext||(n=new Set,(i={})[t.__c]=this,
this.getChildContext=function(){return i},this.shouldComponentUpdate=function(s){this.props.value!=s.value&&n.forEach(function(u){u.__g|=4,_o(u)})},this.sub=function(s){
n.add(s);var u=s.componentWillUnmount;s.componentWillUnmount=function(){n.delete(s),u&&u.call(s)}}),l.children}return t.__c="__cC"+zi++,t.__=e,t.Provider=(t.Consumer=
function(l,n){return l.children(n)}).contextType=t,t}function pu(e){return e.children}function bc(e,t){return tl(pu,{__P:t,children:e})}ie={__e:function(e,t,l,n){
for(var i,s,u;t=t.__;)if((i=t.__c)&&(t=i.__v)&&!(1&i.__g)){i.__g|=4;try{if((u=(s=i.constructor)&&s.getDerivedStateFromError)&&i.setState(s.getDerivedStateFromError(
e)),i.componentDidCatch&&(i.componentDidCatch(e,n||{}),u=1),u&&8&i.__g)return void(i.__g|=2)}catch(a){e=a}}throw Sn=0,e}},Di=0,ou=function(e){return e!=null&&e.
constructor===Jl},yn.prototype.setState=function(e,t){var l=this.__s;l&&l!=this.state||(l=this.__s=It({},this.state)),typeof e=="function"&&(e=e(It({},l),this.props)),
e&&(It(l,e),this.__v&&(t&&this.__k.push(t),_o(this)))},yn.prototype.forceUpdate=function(e){this.__v&&(this.__g|=4,e&&this.__h.push(e),_o(this))},yn.prototype.render=
El,Wt=[],Sn=0,Li=function(e,t){return e.__v.__b-t.__v.__b},vn=Symbol(),Fi=/(PointerCapture)$|Capture$/i,po=0,ao={},zi=0;var Yi,Ve,Wi,yo=Object.is,Dl=0,Ki=[],An=[],Ae=ie,Ii=Ae.__r,Ui=Ae.diffed,Bi=Ae.__c,Gi=Ae.unmount;function nl(e){var t=Yi++;Ae.__h&&Ae.__h(Ve,t,Dl||e),Dl=0;var l=Ve.
__H||(Ve.__H={__:[],__h:[]});return l.__[t]||(l.__[t]={})}function hu(e){return Dl=1,du(Zi,e)}function du(e,t,l){var n,i=nl(2);return i.t=e,i.__c||(i.__=[l?l(t):
Zi(void 0,t),function(s){var u=(i.__N||i.__)[0],a=i.t(u,s);yo(u,a)||(i.__N=[a,i.__[1]],i.__c.setState({}))}],i.__c=Ve,Ve.__f||(Ve.__f=!0,Ve.shouldComponentUpdate=
(n=Ve.shouldComponentUpdate,function(s,u,a){var _=this.__H;if(!_)return!0;var h=!1,d=this.props!=s;if(_.__.some(function(v){v.__N&&(h=!0,yo(v.__[0],v.__N[0])||(d=
!0))}),n){var m=n.call(this,s,u,a);return h?m||d:m}return!h||d}))),i.__}function Tc(e,t){var l=nl(3);!Ae.__s&&So(l.__H,t)&&(l.__P=!0,l.__=e,l.u=t,Ve.__H.__h.push(
l))}function mu(e,t){var l=nl(4);!Ae.__s&&So(l.__H,t)&&(l.__P=!1,l.__=e,l.u=t,Ve.__h.push(l))}function Cc(e){return Dl=5,qi(function(){return{current:e}},[])}function Mc(e,t,l){
Dl=6,mu(function(){if(typeof e=="function"){var n=e(t());return function(){e(null),typeof n=="function"&&n()}}if(e)return e.current=t(),function(){return e.current=
null}},l==null?l:l.concat(e))}function qi(e,t){var l=nl(7);return So(l.__H,t)&&(l.__=e(),l.__H=t),l.__}function Pc(e,t){return Dl=8,qi(function(){return e},t)}function Ec(e){
var t=Ve.context[e.__c],l=nl(9);return l.c=e,t?(l.__==null&&(l.__=!0,t.sub(Ve)),t.props.value):e.__}function Dc(e,t){Ae.useDebugValue&&Ae.useDebugValue(t?t(e):e)}
function Lc(e){var t=nl(10),l=hu();return t.__=e,Ve.componentDidCatch||(Ve.componentDidCatch=function(n,i){t.__&&t.__(n,i),l[1](n)}),[l[0],function(){return l[1]()}]}
function Fc(){for(var e=nl(11),t=Ve.__v;!e.__;){var l=t.__c||t,n=l.__m||!t.__&&(l.__m=["P0",0]);n&&(e.__=n[0]+"-"+n[1]++),t=t.__}return e.__}function Ji(e){for(var t,
l=[],n=function(){try{Zl(t)}catch(i){e?Ae.__e(i,{__:(t=t.__P)&&t.__v}):(t.__c=function(){throw i},l.push(t))}};t=An.shift();)n();An=l}function gu(){var e;do for(Ji(
1);e=Ki.shift();){var t=e.__H;if(e.__P&&t)try{t.__h.some(Zl),t.__h.some(wo),t.__h=[]}catch(l){t.__h=[],Ae.__e(l,e.__v)}}while(An.length)}Ae.__k=Ji,Ae.__r=function(e){
Ii&&Ii(e);var t=e.__c,l=t.__H;l&&(Ve==t?t.__h=[]:(l.__h.some(Zl),l.__h.some(wo)),l.__h=[],l.__.some(function(n){n.__N&&(n.__=n.__N),n.u=n.__N=void 0})),Ve=t,Yi=
0},Ae.diffed=function(e){Ui&&Ui(e);var t=e.__c;t&&t.__H&&(t.__H.__h.length&&$i(Ki.push(t)),t.__H.__.some(function(l){l.u&&(l.__H=l.u)})),Ve=null},Ae.__c=function(e,t){
t.some(function(l){try{l.__h.some(Zl),l.__h=l.__h.filter(function(n){return!n.__||wo(n)})}catch(n){l.__h=[function(){throw n}]}}),Bi&&Bi(e,t)},Ae.unmount=function(e){
Gi&&Gi(e);var t,l,n=e.__c;n&&n.__H&&(n.__H.__.some(function(i){try{if(i.__P&&i.__c){if(l===void 0){for(l=e.__;l&&(!l.__c||!l.__c.__P);)l=l.__;l=l&&l.__c}i.__P=l,
$i(An.push(i))}else Zl(i)}catch(s){t=s}}),n.__H=void 0,t&&Ae.__e(t,n.__v))};var ji=typeof requestAnimationFrame=="function";function vu(e){var t=function(){clearTimeout(
l),ji&&cancelAnimationFrame(n),setTimeout(e)},l=setTimeout(t,35),n=ji&&requestAnimationFrame(t)}function $i(e){e!=1&&Wi==Ae.requestAnimationFrame||((Wi=Ae.requestAnimationFrame)||
vu)(gu)}function Zl(e){var t=e.__c;typeof t=="function"&&(e.__c=void 0,t())}function wo(e){e.__c=e.__()}function So(e,t){return!e||e.length!=t.length||t.some(function(l,n){
return!yo(l,e[n])})}function Zi(e,t){return typeof t=="function"?t(e):t}var yu=Symbol.for("pv"),wu=0;function Qi(e,t,l,n,i,s){t||(t={});var u,a,_=t;if("ref"in _&&typeof e!="function")for(a in _={},t)a=="ref"?u=t[a]:_[a]=t[a];var h={type:e,props:_,key:l,ref:u,__k:null,
__:null,__b:0,__e:null,__c:null,constructor:yu,__v:--wu,__i:-1,__u:0};return(i||s)&&(h.__source=i,h.__self=s),ie.vnode&&ie.vnode(h),h}var Su="uplot",xu="u-hz",bu="u-vt",ku="u-title",Au="u-wrap",Tu="u-under",Cu="u-over",Mu="u-axis",rl="u-off",Pu="u-select",Eu="u-cursor-x",Du="u-cursor-y",Lu="u-\
cursor-pt",Fu="u-legend",zu="u-live",Ru="u-inline",Hu="u-series",Vu="u-marker",Xi="u-label",Nu="u-value",Xl="width",en="height";var er="bottom",Ll="left",xo="right",Oo="#000",tr=Oo+"0",bo="mousemove",lr="mousedown",ko="mouseup",nr="mouseenter",or="mouseleave",ir="dblclick",Ou="resize",Wu="\
scroll",rr="change",En="dppxchange",Wo="--",Ol=typeof window<"u",Po=Ol?document:null,zl=Ol?window:null,Iu=Ol?navigator:null,re,Tn;function Eo(){let e=devicePixelRatio;
re!=e&&(re=e,Tn&&Lo(rr,Tn,Eo),Tn=matchMedia(`(min-resolution: ${re-.001}dppx) and (max-resolution: ${re+.001}dppx)`),sl(rr,Tn,Eo),zl.dispatchEvent(new CustomEvent(
En)))}function lt(e,t){if(t!=null){let l=e.classList;!l.contains(t)&&l.add(t)}}function Do(e,t){let l=e.classList;l.contains(t)&&l.remove(t)}function ge(e,t,l){
e.style[t]=l+"px"}function vt(e,t,l,n){let i=Po.createElement(e);return t!=null&&lt(i,t),l?.insertBefore(i,n),i}function at(e,t){return vt("div",e,t)}var sr=new WeakMap;
function Mt(e,t,l,n,i){let s="translate("+t+"px,"+l+"px)",u=sr.get(e);s!=u&&(e.style.transform=s,sr.set(e,s),t<0||l<0||t>n||l>i?lt(e,rl):Do(e,rl))}var ur=new WeakMap;
function fr(e,t,l){let n=t+l,i=ur.get(e);n!=i&&(ur.set(e,n),e.style.background=t,e.style.borderColor=l)}var cr=new WeakMap;function ar(e,t,l,n){let i=t+""+l,s=cr.
get(e);i!=s&&(cr.set(e,i),e.style.height=l+"px",e.style.width=t+"px",e.style.marginLeft=n?-t/2+"px":0,e.style.marginTop=n?-l/2+"px":0)}var Io={passive:!0},Uu={...Io,
capture:!0};function sl(e,t,l,n){t.addEventListener(e,l,n?Uu:Io)}function Lo(e,t,l,n){t.removeEventListener(e,l,Io)}Ol&&Eo();function yt(e,t,l,n){let i;l=l||0,n=
n||t.length-1;let s=n<=2147483647;for(;n-l>1;)i=s?l+n>>1:nt((l+n)/2),t[i]<e?l=i:n=i;return e-t[l]<=t[n]-e?l:n}function Or(e){return(l,n,i)=>{let s=-1,u=-1;for(let a=n;a<=
i;a++)if(e(l[a])){s=a;break}for(let a=i;a>=n;a--)if(e(l[a])){u=a;break}return[s,u]}}var Wr=e=>e!=null,Ir=e=>e!=null&&e>0,Fn=Or(Wr),Bu=Or(Ir);function Gu(e,t,l,n=0,i=!1){
let s=i?Bu:Fn,u=i?Ir:Wr;[t,l]=s(e,t,l);let a=e[t],_=e[t];if(t>-1)if(n==1)a=e[t],_=e[l];else if(n==-1)a=e[l],_=e[t];else for(let h=t;h<=l;h++){let d=e[h];u(d)&&(d<
a?a=d:d>_&&(_=d))}return[a??ae,_??-ae]}function zn(e,t,l,n){let i=hr(e),s=hr(t);e==t&&(i==-1?(e*=l,t/=l):(e/=l,t*=l));let u=l==10?Lt:Ur,a=i==1?nt:_t,_=s==1?_t:nt,
h=a(u(Ee(e))),d=_(u(Ee(t))),m=Rl(l,h),v=Rl(l,d);return l==10&&(h<0&&(m=_e(m,-h)),d<0&&(v=_e(v,-d))),n||l==2?(e=m*i,t=v*s):(e=$r(e,m),t=Rn(t,v)),[e,t]}function Uo(e,t,l,n){
let i=zn(e,t,l,n);return e==0&&(i[0]=0),t==0&&(i[1]=0),i}var Bo=.1,_r={mode:3,pad:Bo},ln={pad:0,soft:null,mode:0},ju={min:ln,max:ln};function Dn(e,t,l,n){return Hn(
l)?pr(e,t,l):(ln.pad=l,ln.soft=n?0:null,ln.mode=n?3:0,pr(e,t,ju))}function ne(e,t){return e??t}function $u(e,t,l){for(t=ne(t,0),l=ne(l,e.length-1);t<=l;){if(e[t]!=
null)return!0;t++}return!1}function pr(e,t,l){let n=l.min,i=l.max,s=ne(n.pad,0),u=ne(i.pad,0),a=ne(n.hard,-ae),_=ne(i.hard,ae),h=ne(n.soft,ae),d=ne(i.soft,-ae),
m=ne(n.mode,0),v=ne(i.mode,0),g=t-e,A=Lt(g),E=Ye(Ee(e),Ee(t)),P=Lt(E),D=Ee(P-A);(g<1e-24||D>10)&&(g=0,(e==0||t==0)&&(g=1e-24,m==2&&h!=ae&&(s=0),v==2&&d!=-ae&&(u=
0)));let S=g||E||1e3,F=Lt(S),b=Rl(10,nt(F)),k=S*(g==0?e==0?.1:1:s),w=_e($r(e-k,b/10),24),L=e>=h&&(m==1||m==3&&w<=h||m==2&&w>=h)?h:ae,V=Ye(a,w<L&&e>=L?L:wt(L,w)),
I=S*(g==0?t==0?.1:1:u),W=_e(Rn(t+I,b/10),24),M=t<=d&&(v==1||v==3&&W>=d||v==2&&W<=d)?d:-ae,Y=wt(_,W>M&&t<=M?M:Ye(M,W));return V==Y&&V==0&&(Y=100),[V,Y]}var Yu=new Intl.
NumberFormat(Ol?Iu.language:"en-US"),Go=e=>Yu.format(e),ot=Math,Pn=ot.PI,Ee=ot.abs,nt=ot.floor,Pe=ot.round,_t=ot.ceil,wt=ot.min,Ye=ot.max,Rl=ot.pow,hr=ot.sign,Lt=ot.
log10,Ur=ot.log2,Ku=(e,t=1)=>ot.sinh(e)*t,Ao=(e,t=1)=>ot.asinh(e/t),ae=1/0;function dr(e){return(Lt((e^e>>31)-(e>>31))|0)+1}function Fo(e,t,l){return wt(Ye(e,t),
l)}function Br(e){return typeof e=="function"}function X(e){return Br(e)?e:()=>e}var qu=()=>{},Gr=e=>e,jr=(e,t)=>t,Ju=e=>null,mr=e=>!0,gr=(e,t)=>e==t,Zu=/\.\d*?(?=9{6,}|0{6,})/gm,
ul=e=>{if(Kr(e)||Bt.has(e))return e;let t=`${e}`,l=t.match(Zu);if(l==null)return e;let n=l[0].length-1;if(t.indexOf("e-")!=-1){let[i,s]=t.split("e");return+`${ul(
i)}e${s}`}return _e(e,n)};function ol(e,t){return ul(_e(ul(e/t))*t)}function Rn(e,t){return ul(_t(ul(e/t))*t)}function $r(e,t){return ul(nt(ul(e/t))*t)}function _e(e,t=0){
if(Kr(e))return e;let l=10**t,n=e*l*(1+Number.EPSILON);return Pe(n)/l}var Bt=new Map;function Yr(e){return((""+e).split(".")[1]||"").length}function on(e,t,l,n){
let i=[],s=n.map(Yr);for(let u=t;u<l;u++){let a=Ee(u),_=_e(Rl(e,u),a);for(let h=0;h<n.length;h++){let d=e==10?+`${n[h]}e${u}`:n[h]*_,m=(u>=0?0:a)+(u>=s[h]?0:s[h]),
v=e==10?d:_e(d,m);i.push(v),Bt.set(v,m)}}return i}var nn={},jo=[],Hl=[null,null],Ut=Array.isArray,Kr=Number.isInteger,Qu=e=>e===void 0;function vr(e){return typeof e==
"string"}function Hn(e){let t=!1;if(e!=null){let l=e.constructor;t=l==null||l==Object}return t}function Xu(e){return e!=null&&typeof e=="object"}var ef=Object.getPrototypeOf(
Uint8Array),qr="__proto__";function Vl(e,t=Hn){let l;if(Ut(e)){let n=e.find(i=>i!=null);if(Ut(n)||t(n)){l=Array(e.length);for(let i=0;i<e.length;i++)l[i]=Vl(e[i],
t)}else l=e.slice()}else if(e instanceof ef)l=e.slice();else if(t(e)){l={};for(let n in e)n!=qr&&(l[n]=Vl(e[n],t))}else l=e;return l}function Te(e){let t=arguments;
for(let l=1;l<t.length;l++){let n=t[l];for(let i in n)i!=qr&&(Hn(e[i])?Te(e[i],Vl(n[i])):e[i]=Vl(n[i]))}return e}var tf=0,lf=1,nf=2;function of(e,t,l){for(let n=0,
i,s=-1;n<t.length;n++){let u=t[n];if(u>s){for(i=u-1;i>=0&&e[i]==null;)e[i--]=null;for(i=u+1;i<l&&e[i]==null;)e[s=i++]=null}}}function rf(e,t){if(ff(e)){let u=e[0].
slice();for(let a=1;a<e.length;a++)u.push(...e[a].slice(1));return cf(u[0])||(u=uf(u)),u}let l=new Set;for(let u=0;u<e.length;u++){let _=e[u][0],h=_.length;for(let d=0;d<
h;d++)l.add(_[d])}let n=[Array.from(l).sort((u,a)=>u-a)],i=n[0].length,s=new Map;for(let u=0;u<i;u++)s.set(n[0][u],u);for(let u=0;u<e.length;u++){let a=e[u],_=a[0];
for(let h=1;h<a.length;h++){let d=a[h],m=Array(i).fill(void 0),v=t?t[u][h]:lf,g=[];for(let A=0;A<d.length;A++){let E=d[A],P=s.get(_[A]);E===null?v!=tf&&(m[P]=E,
v==nf&&g.push(P)):m[P]=E}of(m,g,i),n.push(m)}}return n}var sf=typeof queueMicrotask>"u"?e=>Promise.resolve().then(e):queueMicrotask;function uf(e){let t=e[0],l=t.
length,n=Array(l);for(let s=0;s<n.length;s++)n[s]=s;n.sort((s,u)=>t[s]-t[u]);let i=[];for(let s=0;s<e.length;s++){let u=e[s],a=Array(l);for(let _=0;_<l;_++)a[_]=
u[n[_]];i.push(a)}return i}function ff(e){let t=e[0][0],l=t.length;for(let n=1;n<e.length;n++){let i=e[n][0];if(i.length!=l)return!1;if(i!=t){for(let s=0;s<l;s++)
if(i[s]!=t[s])return!1}}return!0}function cf(e,t=100){let l=e.length;if(l<=1)return!0;let n=0,i=l-1;for(;n<=i&&e[n]==null;)n++;for(;i>=n&&e[i]==null;)i--;if(i<=
n)return!0;let s=Ye(1,nt((i-n+1)/t));for(let u=e[n],a=n+s;a<=i;a+=s){let _=e[a];if(_!=null){if(_<=u)return!1;u=_}}return!0}var Jr=["January","February","March",
"April","May","June","July","August","September","October","November","December"],Zr=["Sunday","Monday","Tuesday","Wednesday","Thursday","Friday","Saturday"];function Qr(e){
return e.slice(0,3)}var af=Zr.map(Qr),_f=Jr.map(Qr),pf={MMMM:Jr,MMM:_f,WWWW:Zr,WWW:af};function Ql(e){return(e<10?"0":"")+e}function hf(e){return(e<10?"00":e<100?
"0":"")+e}var df={YYYY:e=>e.getFullYear(),YY:e=>(e.getFullYear()+"").slice(2),MMMM:(e,t)=>t.MMMM[e.getMonth()],MMM:(e,t)=>t.MMM[e.getMonth()],MM:e=>Ql(e.getMonth()+
1),M:e=>e.getMonth()+1,DD:e=>Ql(e.getDate()),D:e=>e.getDate(),WWWW:(e,t)=>t.WWWW[e.getDay()],WWW:(e,t)=>t.WWW[e.getDay()],HH:e=>Ql(e.getHours()),H:e=>e.getHours(),
h:e=>{let t=e.getHours();return t==0?12:t>12?t-12:t},AA:e=>e.getHours()>=12?"PM":"AM",aa:e=>e.getHours()>=12?"pm":"am",a:e=>e.getHours()>=12?"p":"a",mm:e=>Ql(e.
getMinutes()),m:e=>e.getMinutes(),ss:e=>Ql(e.getSeconds()),s:e=>e.getSeconds(),fff:e=>hf(e.getMilliseconds())};function $o(e,t){t=t||pf;let l=[],n=/\{([a-z]+)\}|[^{]+/gi,
i;for(;i=n.exec(e);)l.push(i[0][0]=="{"?df[i[1]]:i[0]);return s=>{let u="";for(let a=0;a<l.length;a++)u+=typeof l[a]=="string"?l[a]:l[a](s,t);return u}}var mf=new Intl.
DateTimeFormat().resolvedOptions().timeZone;function gf(e,t){let l;return t=="UTC"||t=="Etc/UTC"?l=new Date(+e+e.getTimezoneOffset()*6e4):t==mf?l=e:(l=new Date(
e.toLocaleString("en-US",{timeZone:t})),l.setMilliseconds(e.getMilliseconds())),l}var Xr=e=>e%1==0,Ln=[1,2,2.5,5],vf=on(10,-32,0,Ln),es=on(10,0,32,Ln),yf=es.filter(
Xr),il=vf.concat(es),Yo=`
`,ts="{YYYY}",yr=Yo+ts,ls="{M}/{D}",tn=Yo+ls,Cn=tn+"/{YY}",ns="{aa}",wf="{h}:{mm}",Fl=wf+ns,wr=Yo+Fl,Sr=":{ss}",ue=null;function os(e){let t=e*1e3,l=t*60,n=l*60,
i=n*24,s=i*30,u=i*365,_=(e==1?on(10,0,3,Ln).filter(Xr):on(10,-3,0,Ln)).concat([t,t*5,t*10,t*15,t*30,l,l*5,l*10,l*15,l*30,n,n*2,n*3,n*4,n*6,n*8,n*12,i,i*2,i*3,i*
4,i*5,i*6,i*7,i*8,i*9,i*10,i*15,s,s*2,s*3,s*4,s*6,u,u*2,u*5,u*10,u*25,u*50,u*100]),h=[[u,ts,ue,ue,ue,ue,ue,ue,1],[i*28,"{MMM}",yr,ue,ue,ue,ue,ue,1],[i,ls,yr,ue,
ue,ue,ue,ue,1],[n,"{h}"+ns,Cn,ue,tn,ue,ue,ue,1],[l,Fl,Cn,ue,tn,ue,ue,ue,1],[t,Sr,Cn+" "+Fl,ue,tn+" "+Fl,ue,wr,ue,1],[e,Sr+".{fff}",Cn+" "+Fl,ue,tn+" "+Fl,ue,wr,
ue,1]];function d(m){return(v,g,A,E,P,D)=>{let S=[],F=P>=u,b=P>=s&&P<u,k=m(A),w=_e(k*e,3),L=To(k.getFullYear(),F?0:k.getMonth(),b||F?1:k.getDate()),V=_e(L*e,3);
if(b||F){let I=b?P/s:0,W=F?P/u:0,M=w==V?w:_e(To(L.getFullYear()+W,L.getMonth()+I,1)*e,3),Y=new Date(Pe(M/e)),z=Y.getFullYear(),j=Y.getMonth();for(let U=0;M<=E;U++){
let ee=To(z+W*U,j+I*U,1),$=ee-m(_e(ee*e,3));M=_e((+ee+$)*e,3),M<=E&&S.push(M)}}else{let I=P>=i?i:P,W=nt(A)-nt(w),M=V+W+Rn(w-V,I);S.push(M);let Y=m(M),z=Y.getHours()+
Y.getMinutes()/l+Y.getSeconds()/n,j=P/n,U=v.axes[g]._space,ee=D/U;for(;M=_e(M+P,e==1?0:3),!(M>E);)if(j>1){let $=nt(_e(z+j,6))%24,te=m(M).getHours()-$;te>1&&(te=
-1),M-=te*n,z=(z+j)%24;let fe=S[S.length-1];_e((M-fe)/P,3)*ee>=.7&&S.push(M)}else S.push(M)}return S}}return[_,h,d]}var[Sf,xf,bf]=os(1),[kf,Af,Tf]=os(.001);on(2,
-53,53,[1]);function xr(e,t){return e.map(l=>l.map((n,i)=>i==0||i==8||n==null?n:t(i==1||l[8]==0?n:l[1]+n)))}function br(e,t){return(l,n,i,s,u)=>{let a=t.find(A=>u>=
A[0])||t[t.length-1],_,h,d,m,v,g;return n.map(A=>{let E=e(A),P=E.getFullYear(),D=E.getMonth(),S=E.getDate(),F=E.getHours(),b=E.getMinutes(),k=E.getSeconds(),w=P!=
_&&a[2]||D!=h&&a[3]||S!=d&&a[4]||F!=m&&a[5]||b!=v&&a[6]||k!=g&&a[7]||a[1];return _=P,h=D,d=S,m=F,v=b,g=k,w(E)})}}function Cf(e,t){let l=$o(t);return(n,i,s,u,a)=>i.
map(_=>l(e(_)))}function To(e,t,l){return new Date(e,t,l)}function kr(e,t){return t(e)}var Mf="{YYYY}-{MM}-{DD} {h}:{mm}{aa}";function Ar(e,t){return(l,n,i,s)=>s==
null?Wo:t(e(n))}function Pf(e,t){let l=e.series[t];return l.width?l.stroke(e,t):l.points.width?l.points.stroke(e,t):null}function Ef(e,t){return e.series[t].fill(
e,t)}var Df={show:!0,live:!0,isolate:!1,mount:qu,markers:{show:!0,width:2,stroke:Pf,fill:Ef,dash:"solid"},idx:null,idxs:null,values:[]};function Lf(e,t){let l=e.
cursor.points,n=at(),i=l.size(e,t);ge(n,Xl,i),ge(n,en,i);let s=i/-2;ge(n,"marginLeft",s),ge(n,"marginTop",s);let u=l.width(e,t,i);return u&&ge(n,"borderWidth",u),
n}function Ff(e,t){let l=e.series[t].points;return l._fill||l._stroke}function zf(e,t){let l=e.series[t].points;return l._stroke||l._fill}function Rf(e,t){return e.
series[t].points.size}var Co=[0,0];function Hf(e,t,l){return Co[0]=t,Co[1]=l,Co}function Mn(e,t,l,n=!0){return i=>{i.button==0&&(!n||i.target==t)&&l(i)}}function Mo(e,t,l,n=!0){
return i=>{(!n||i.target==t)&&l(i)}}var Vf={show:!0,x:!0,y:!0,lock:!1,move:Hf,points:{one:!1,show:Lf,size:Rf,width:0,stroke:zf,fill:Ff},bind:{mousedown:Mn,mouseup:Mn,
click:Mn,dblclick:Mn,mousemove:Mo,mouseleave:Mo,mouseenter:Mo},drag:{setScale:!0,x:!0,y:!1,dist:0,uni:null,click:(e,t)=>{t.stopPropagation(),t.stopImmediatePropagation()},
_x:!1,_y:!1},focus:{dist:(e,t,l,n,i)=>n-i,prox:-1,bias:0},hover:{skip:[void 0],prox:null,bias:0},left:-10,top:-10,idx:null,dataIdx:null,idxs:null,event:null},is={
show:!0,stroke:"rgba(0,0,0,0.07)",width:2},Ko=Te({},is,{filter:jr}),rs=Te({},Ko,{size:10}),ss=Te({},is,{show:!1}),qo='12px system-ui, -apple-system, "Segoe UI",\
 Roboto, "Helvetica Neue", Arial, "Noto Sans", sans-serif, "Apple Color Emoji", "Segoe UI Emoji", "Segoe UI Symbol", "Noto Color Emoji"',us="bold "+qo,fs=1.5,Tr={
show:!0,scale:"x",stroke:Oo,space:50,gap:5,alignTo:1,size:50,labelGap:0,labelSize:30,labelFont:us,side:2,grid:Ko,ticks:rs,border:ss,font:qo,lineGap:fs,rotate:0},
Nf="Value",Of="Time",Cr={show:!0,scale:"x",auto:!1,sorted:1,min:ae,max:-ae,idxs:[]};function Wf(e,t,l,n,i){return t.map(s=>s==null?"":Go(s))}function If(e,t,l,n,i,s,u){
let a=[],_=Bt.get(i)||0;l=u?l:_e(Rn(l,i),_);for(let h=l;h<=n;h=_e(h+i,_))a.push(Object.is(h,-0)?0:h);return a}function zo(e,t,l,n,i,s,u){let a=[],_=e.scales[e.axes[t].
scale].log,h=_==10?Lt:Ur,d=nt(h(l));i=Rl(_,d),_==10&&(i=il[yt(i,il)]);let m=l,v=i*_;_==10&&(v=il[yt(v,il)]);do a.push(m),m=m+i,_==10&&!Bt.has(m)&&(m=_e(m,Bt.get(
i))),m>=v&&(i=m,v=i*_,_==10&&(v=il[yt(v,il)]));while(m<=n);return a}function Uf(e,t,l,n,i,s,u){let _=e.scales[e.axes[t].scale].asinh,h=n>_?zo(e,t,Ye(_,l),n,i):[
_],d=n>=0&&l<=0?[0]:[];return(l<-_?zo(e,t,Ye(_,-n),-l,i):[_]).reverse().map(v=>-v).concat(d,h)}var cs=/./,Bf=/[12357]/,Gf=/[125]/,Mr=/1/,Ro=(e,t,l,n)=>e.map((i,s)=>t==
4&&i==0||s%n==0&&l.test(i.toExponential()[i<0?1:0])?i:null);function jf(e,t,l,n,i){let s=e.axes[l],u=s.scale,a=e.scales[u],_=e.valToPos,h=s._space,d=_(10,u),m=_(
9,u)-d>=h?cs:_(7,u)-d>=h?Bf:_(5,u)-d>=h?Gf:Mr;if(m==Mr){let v=Ee(_(1,u)-d);if(v<h)return Ro(t.slice().reverse(),a.distr,m,_t(h/v)).reverse()}return Ro(t,a.distr,
m,1)}function $f(e,t,l,n,i){let s=e.axes[l],u=s.scale,a=s._space,_=e.valToPos,h=Ee(_(1,u)-_(2,u));return h<a?Ro(t.slice().reverse(),3,cs,_t(a/h)).reverse():t}function Yf(e,t,l,n){
return n==null?Wo:t==null?"":Go(t)}var Pr={show:!0,scale:"y",stroke:Oo,space:30,gap:5,alignTo:1,size:50,labelGap:0,labelSize:30,labelFont:us,side:3,grid:Ko,ticks:rs,
border:ss,font:qo,lineGap:fs,rotate:0};function Kf(e,t){let l=3+(e||1)*2;return _e(l*t,3)}function qf(e,t){let{scale:l,idxs:n}=e.series[0],i=e._data[0],s=e.valToPos(
i[n[0]],l,!0),u=e.valToPos(i[n[1]],l,!0),a=Ee(u-s),_=e.series[t],h=a/(_.points.space*re);return n[1]-n[0]<=h}var Er={scale:null,auto:!0,sorted:0,min:ae,max:-ae},
as=(e,t,l,n,i)=>i,Dr={show:!0,auto:!0,sorted:0,gaps:as,alpha:1,facets:[Te({},Er,{scale:"x"}),Te({},Er,{scale:"y"})]},Lr={scale:"y",auto:!0,sorted:0,show:!0,spanGaps:!1,
gaps:as,alpha:1,points:{show:qf,filter:null},values:null,min:ae,max:-ae,idxs:[],path:null,clip:null};function Jf(e,t,l,n,i){return l/10}var _s={time:!0,auto:!0,
distr:1,log:10,asinh:1,min:null,max:null,dir:1,ori:0},Zf=Te({},_s,{time:!1,ori:1}),Fr={};function ps(e,t){let l=Fr[e];return l||(l={key:e,plots:[],sub(n){l.plots.
push(n)},unsub(n){l.plots=l.plots.filter(i=>i!=n)},pub(n,i,s,u,a,_,h){for(let d=0;d<l.plots.length;d++)l.plots[d]!=i&&l.plots[d].pub(n,i,s,u,a,_,h)}},e!=null&&(Fr[e]=
l)),l}var Nl=1,Ho=2;function fl(e,t,l){let n=e.mode,i=e.series[t],s=n==2?e._data[t]:e._data,u=e.scales,a=e.bbox,_=s[0],h=n==2?s[1]:s[t],d=n==2?u[i.facets[0].scale]:
u[e.series[0].scale],m=n==2?u[i.facets[1].scale]:u[i.scale],v=a.left,g=a.top,A=a.width,E=a.height,P=e.valToPosH,D=e.valToPosV;return d.ori==0?l(i,_,h,d,m,P,D,v,
g,A,E,Nn,Wl,Wn,ds,gs):l(i,_,h,d,m,D,P,g,v,E,A,On,Il,Qo,ms,vs)}function Jo(e,t){let l=0,n=0,i=ne(e.bands,jo);for(let s=0;s<i.length;s++){let u=i[s];u.series[0]==
t?l=u.dir:u.series[1]==t&&(u.dir==1?n|=1:n|=2)}return[l,n==1?-1:n==2?1:n==3?2:0]}function Qf(e,t,l,n,i){let s=e.mode,u=e.series[t],a=s==2?u.facets[1].scale:u.scale,
_=e.scales[a];return i==-1?_.min:i==1?_.max:_.distr==3?_.dir==1?_.min:_.max:0}function Ft(e,t,l,n,i,s){return fl(e,t,(u,a,_,h,d,m,v,g,A,E,P)=>{let D=u.pxRound,S=h.
dir*(h.ori==0?1:-1),F=h.ori==0?Wl:Il,b,k;S==1?(b=l,k=n):(b=n,k=l);let w=D(m(a[b],h,E,g)),L=D(v(_[b],d,P,A)),V=D(m(a[k],h,E,g)),I=D(v(s==1?d.max:d.min,d,P,A)),W=new Path2D(
i);return F(W,V,I),F(W,w,I),F(W,w,L),W})}function Vn(e,t,l,n,i,s){let u=null;if(e.length>0){u=new Path2D;let a=t==0?Wn:Qo,_=l;for(let m=0;m<e.length;m++){let v=e[m];
if(v[1]>v[0]){let g=v[0]-_;g>0&&a(u,_,n,g,n+s),_=v[1]}}let h=l+i-_,d=10;h>0&&a(u,_,n-d/2,h,n+s+d)}return u}function Xf(e,t,l){let n=e[e.length-1];n&&n[0]==t?n[1]=
l:e.push([t,l])}function Zo(e,t,l,n,i,s,u){let a=[],_=e.length;for(let h=i==1?l:n;h>=l&&h<=n;h+=i)if(t[h]===null){let m=h,v=h;if(i==1)for(;++h<=n&&t[h]===null;)
v=h;else for(;--h>=l&&t[h]===null;)v=h;let g=s(e[m]),A=v==m?g:s(e[v]),E=m-i;g=u<=0&&E>=0&&E<_?s(e[E]):g;let D=v+i;A=u>=0&&D>=0&&D<_?s(e[D]):A,A>=g&&a.push([g,A])}
return a}function zr(e){return e==0?Gr:e==1?Pe:t=>ol(t,e)}function hs(e){let t=e==0?Nn:On,l=e==0?(i,s,u,a,_,h)=>{i.arcTo(s,u,a,_,h)}:(i,s,u,a,_,h)=>{i.arcTo(u,s,
_,a,h)},n=e==0?(i,s,u,a,_)=>{i.rect(s,u,a,_)}:(i,s,u,a,_)=>{i.rect(u,s,_,a)};return(i,s,u,a,_,h=0,d=0)=>{h==0&&d==0?n(i,s,u,a,_):(h=wt(h,a/2,_/2),d=wt(d,a/2,_/2),
t(i,s+h,u),l(i,s+a,u,s+a,u+_,h),l(i,s+a,u+_,s,u+_,d),l(i,s,u+_,s,u,d),l(i,s,u,s+a,u,h),i.closePath())}}var Nn=(e,t,l)=>{e.moveTo(t,l)},On=(e,t,l)=>{e.moveTo(l,t)},
Wl=(e,t,l)=>{e.lineTo(t,l)},Il=(e,t,l)=>{e.lineTo(l,t)},Wn=hs(0),Qo=hs(1),ds=(e,t,l,n,i,s)=>{e.arc(t,l,n,i,s)},ms=(e,t,l,n,i,s)=>{e.arc(l,t,n,i,s)},gs=(e,t,l,n,i,s,u)=>{
e.bezierCurveTo(t,l,n,i,s,u)},vs=(e,t,l,n,i,s,u)=>{e.bezierCurveTo(l,t,i,n,u,s)};function ys(e){return(t,l,n,i,s)=>fl(t,l,(u,a,_,h,d,m,v,g,A,E,P)=>{let{pxRound:D,
points:S}=u,F,b;h.ori==0?(F=Nn,b=ds):(F=On,b=ms);let k=_e(S.width*re,3),w=(S.size-S.width)/2*re,L=_e(w*2,3),V=new Path2D,I=new Path2D,{left:W,top:M,width:Y,height:z}=t.
bbox;Wn(I,W-L,M-L,Y+L*2,z+L*2);let j=U=>{if(_[U]!=null){let ee=D(m(a[U],h,E,g)),$=D(v(_[U],d,P,A));F(V,ee+w,$),b(V,ee,$,w,0,Pn*2)}};if(s)s.forEach(j);else for(let U=n;U<=
i;U++)j(U);return{stroke:k>0?V:null,fill:V,clip:I,flags:Nl|Ho}})}function ws(e){return(t,l,n,i,s,u)=>{n!=i&&(s!=n&&u!=n&&e(t,l,n),s!=i&&u!=i&&e(t,l,i),e(t,l,u))}}
var ec=ws(Wl),tc=ws(Il);function Ss(e){let t=ne(e?.alignGaps,0);return(l,n,i,s)=>fl(l,n,(u,a,_,h,d,m,v,g,A,E,P)=>{[i,s]=Fn(_,i,s);let D=u.pxRound,S=z=>D(m(z,h,E,
g)),F=z=>D(v(z,d,P,A)),b,k;h.ori==0?(b=Wl,k=ec):(b=Il,k=tc);let w=h.dir*(h.ori==0?1:-1),L={stroke:new Path2D,fill:null,clip:null,band:null,gaps:null,flags:Nl},V=L.
stroke,I=!1;if(s-i>=E*4){let z=B=>l.posToVal(B,h.key,!0),j=null,U=null,ee,$,Ke,ve=S(a[w==1?i:s]),te=S(a[i]),fe=S(a[s]),Z=z(w==1?te+1:fe-1);for(let B=w==1?i:s;B>=
i&&B<=s;B+=w){let Ce=a[B],ye=(w==1?Ce<Z:Ce>Z)?ve:S(Ce),se=_[B];ye==ve?se!=null?($=se,j==null?(b(V,ye,F($)),ee=j=U=$):$<j?j=$:$>U&&(U=$)):se===null&&(I=!0):(j!=null&&
k(V,ve,F(j),F(U),F(ee),F($)),se!=null?($=se,b(V,ye,F($)),j=U=ee=$):(j=U=null,se===null&&(I=!0)),ve=ye,Z=z(ve+w))}j!=null&&j!=U&&Ke!=ve&&k(V,ve,F(j),F(U),F(ee),F(
$))}else for(let z=w==1?i:s;z>=i&&z<=s;z+=w){let j=_[z];j===null?I=!0:j!=null&&b(V,S(a[z]),F(j))}let[M,Y]=Jo(l,n);if(u.fill!=null||M!=0){let z=L.fill=new Path2D(
V),j=u.fillTo(l,n,u.min,u.max,M),U=F(j),ee=S(a[i]),$=S(a[s]);w==-1&&([$,ee]=[ee,$]),b(z,$,U),b(z,ee,U)}if(!u.spanGaps){let z=[];I&&z.push(...Zo(a,_,i,s,w,S,t)),
L.gaps=z=u.gaps(l,n,i,s,z),L.clip=Vn(z,h.ori,g,A,E,P)}return Y!=0&&(L.band=Y==2?[Ft(l,n,i,s,V,-1),Ft(l,n,i,s,V,1)]:Ft(l,n,i,s,V,Y)),L})}function lc(e){let t=ne(
e.align,1),l=ne(e.ascDesc,!1),n=ne(e.alignGaps,0),i=ne(e.extend,!1);return(s,u,a,_)=>fl(s,u,(h,d,m,v,g,A,E,P,D,S,F)=>{[a,_]=Fn(m,a,_);let b=h.pxRound,{left:k,width:w}=s.
bbox,L=te=>b(A(te,v,S,P)),V=te=>b(E(te,g,F,D)),I=v.ori==0?Wl:Il,W={stroke:new Path2D,fill:null,clip:null,band:null,gaps:null,flags:Nl},M=W.stroke,Y=v.dir*(v.ori==
0?1:-1),z=V(m[Y==1?a:_]),j=L(d[Y==1?a:_]),U=j,ee=j;i&&t==-1&&(ee=k,I(M,ee,z)),I(M,j,z);for(let te=Y==1?a:_;te>=a&&te<=_;te+=Y){let fe=m[te];if(fe==null)continue;
let Z=L(d[te]),B=V(fe);t==1?I(M,Z,z):I(M,U,B),I(M,Z,B),z=B,U=Z}let $=U;i&&t==1&&($=k+w,I(M,$,z));let[Ke,ve]=Jo(s,u);if(h.fill!=null||Ke!=0){let te=W.fill=new Path2D(
M),fe=h.fillTo(s,u,h.min,h.max,Ke),Z=V(fe);I(te,$,Z),I(te,ee,Z)}if(!h.spanGaps){let te=[];te.push(...Zo(d,m,a,_,Y,L,n));let fe=h.width*re/2,Z=l||t==1?fe:-fe,B=l||
t==-1?-fe:fe;te.forEach(Ce=>{Ce[0]+=Z,Ce[1]+=B}),W.gaps=te=h.gaps(s,u,a,_,te),W.clip=Vn(te,v.ori,P,D,S,F)}return ve!=0&&(W.band=ve==2?[Ft(s,u,a,_,M,-1),Ft(s,u,a,
_,M,1)]:Ft(s,u,a,_,M,ve)),W})}function Rr(e,t,l,n,i,s,u=ae){if(e.length>1){let a=null;for(let _=0,h=1/0;_<e.length;_++)if(t[_]!==void 0){if(a!=null){let d=Ee(e[_]-
e[a]);d<h&&(h=d,u=Ee(l(e[_],n,i,s)-l(e[a],n,i,s)))}a=_}}return u}function nc(e){e=e||nn;let t=ne(e.size,[.6,ae,1]),l=e.align||0,n=e.gap||0,i=e.radius;i=i==null?
[0,0]:typeof i=="number"?[i,0]:i;let s=X(i),u=1-t[0],a=ne(t[1],ae),_=ne(t[2],1),h=ne(e.disp,nn),d=ne(e.each,g=>{}),{fill:m,stroke:v}=h;return(g,A,E,P)=>fl(g,A,(D,S,F,b,k,w,L,V,I,W,M)=>{
let Y=D.pxRound,z=l,j=n*re,U=a*re,ee=_*re,$,Ke;b.ori==0?[$,Ke]=s(g,A):[Ke,$]=s(g,A);let ve=b.dir*(b.ori==0?1:-1),te=b.ori==0?Wn:Qo,fe=b.ori==0?d:(N,pe,Me,hl,$t,xt,Yt)=>{
d(N,pe,Me,$t,hl,Yt,xt)},Z=ne(g.bands,jo).find(N=>N.series[0]==A),B=Z!=null?Z.dir:0,Ce=D.fillTo(g,A,D.min,D.max,B),Ue=Y(L(Ce,k,M,I)),ye,se,pt,Ze=W,Se=Y(D.width*re),
St=!1,Pt=null,it=null,zt=null,al=null;m!=null&&(Se==0||v!=null)&&(St=!0,Pt=m.values(g,A,E,P),it=new Map,new Set(Pt).forEach(N=>{N!=null&&it.set(N,new Path2D)}),
Se>0&&(zt=v.values(g,A,E,P),al=new Map,new Set(zt).forEach(N=>{N!=null&&al.set(N,new Path2D)})));let{x0:_l,size:Ul}=h;if(_l!=null&&Ul!=null){z=1,S=_l.values(g,A,
E,P),_l.unit==2&&(S=S.map(Me=>g.posToVal(V+Me*W,b.key,!0)));let N=Ul.values(g,A,E,P);Ul.unit==2?se=N[0]*W:se=w(N[0],b,W,V)-w(0,b,W,V),Ze=Rr(S,F,w,b,W,V,Ze),pt=Ze-
se+j}else Ze=Rr(S,F,w,b,W,V,Ze),pt=Ze*u+j,se=Ze-pt;pt<1&&(pt=0),Se>=se/2&&(Se=0),pt<5&&(Y=Gr);let sn=pt>0,Gt=Ze-pt-(sn?Se:0);se=Y(Fo(Gt,ee,U)),ye=(z==0?se/2:z==
ve?0:se)-z*ve*((z==0?j/2:0)+(sn?Se/2:0));let Be={stroke:null,fill:null,clip:null,band:null,gaps:null,flags:0},pl=St?null:new Path2D,Et=null;if(Z!=null)Et=g.data[Z.
series[1]];else{let{y0:N,y1:pe}=h;N!=null&&pe!=null&&(F=pe.values(g,A,E,P),Et=N.values(g,A,E,P))}let jt=$*se,J=Ke*se;for(let N=ve==1?E:P;N>=E&&N<=P;N+=ve){let pe=F[N];
if(pe==null)continue;if(Et!=null){let qe=Et[N]??0;if(pe-qe==0)continue;Ue=L(qe,k,M,I)}let Me=b.distr!=2||h!=null?S[N]:N,hl=w(Me,b,W,V),$t=L(ne(pe,Ce),k,M,I),xt=Y(
hl-ye),Yt=Y(Ye($t,Ue)),Qe=Y(wt($t,Ue)),rt=Yt-Qe;if(pe!=null){let qe=pe<0?J:jt,ht=pe<0?jt:J;St?(Se>0&&zt[N]!=null&&te(al.get(zt[N]),xt,Qe+nt(Se/2),se,Ye(0,rt-Se),
qe,ht),Pt[N]!=null&&te(it.get(Pt[N]),xt,Qe+nt(Se/2),se,Ye(0,rt-Se),qe,ht)):te(pl,xt,Qe+nt(Se/2),se,Ye(0,rt-Se),qe,ht),fe(g,A,N,xt-Se/2,Qe,se+Se,rt)}}return Se>0?
Be.stroke=St?al:pl:St||(Be._fill=D.width==0?D._fill:D._stroke??D._fill,Be.width=0),Be.fill=St?it:pl,Be})}function oc(e,t){let l=ne(t?.alignGaps,0);return(n,i,s,u)=>fl(
n,i,(a,_,h,d,m,v,g,A,E,P,D)=>{[s,u]=Fn(h,s,u);let S=a.pxRound,F=$=>S(v($,d,P,A)),b=$=>S(g($,m,D,E)),k,w,L;d.ori==0?(k=Nn,L=Wl,w=gs):(k=On,L=Il,w=vs);let V=d.dir*
(d.ori==0?1:-1),I=F(_[V==1?s:u]),W=I,M=[],Y=[];for(let $=V==1?s:u;$>=s&&$<=u;$+=V)if(h[$]!=null){let ve=_[$],te=F(ve);M.push(W=te),Y.push(b(h[$]))}let z={stroke:e(
M,Y,k,L,w,S),fill:null,clip:null,band:null,gaps:null,flags:Nl},j=z.stroke,[U,ee]=Jo(n,i);if(a.fill!=null||U!=0){let $=z.fill=new Path2D(j),Ke=a.fillTo(n,i,a.min,
a.max,U),ve=b(Ke);L($,W,ve),L($,I,ve)}if(!a.spanGaps){let $=[];$.push(...Zo(_,h,s,u,V,F,l)),z.gaps=$=a.gaps(n,i,s,u,$),z.clip=Vn($,d.ori,A,E,P,D)}return ee!=0&&
(z.band=ee==2?[Ft(n,i,s,u,j,-1),Ft(n,i,s,u,j,1)]:Ft(n,i,s,u,j,ee)),z})}function ic(e){return oc(rc,e)}function rc(e,t,l,n,i,s){let u=e.length;if(u<2)return null;
let a=new Path2D;if(l(a,e[0],t[0]),u==2)n(a,e[1],t[1]);else{let _=Array(u),h=Array(u-1),d=Array(u-1),m=Array(u-1);for(let v=0;v<u-1;v++)d[v]=t[v+1]-t[v],m[v]=e[v+
1]-e[v],h[v]=d[v]/m[v];_[0]=h[0];for(let v=1;v<u-1;v++)h[v]===0||h[v-1]===0||h[v-1]>0!=h[v]>0?_[v]=0:(_[v]=3*(m[v-1]+m[v])/((2*m[v]+m[v-1])/h[v-1]+(m[v]+2*m[v-1])/
h[v]),isFinite(_[v])||(_[v]=0));_[u-1]=h[u-2];for(let v=0;v<u-1;v++)i(a,e[v]+m[v]/3,t[v]+_[v]*m[v]/3,e[v+1]-m[v]/3,t[v+1]-_[v+1]*m[v]/3,e[v+1],t[v+1])}return a}
var Vo=new Set;function Hr(){for(let e of Vo)e.syncRect(!0)}Ol&&(sl(Ou,zl,Hr),sl(Wu,zl,Hr,!0),sl(En,zl,()=>{Ie.pxRatio=re}));var sc=Ss(),uc=ys();function Vr(e,t,l,n){
return(n?[e[0],e[1]].concat(e.slice(2)):[e[0]].concat(e.slice(1))).map((s,u)=>No(s,u,t,l))}function fc(e,t){return e.map((l,n)=>n==0?{}:Te({},t,l))}function No(e,t,l,n){
return Te({},t==0?l:n,e)}function xs(e,t,l){return t==null?Hl:[t,l]}var cc=xs;function ac(e,t,l){return t==null?Hl:Dn(t,l,Bo,!0)}function bs(e,t,l,n){return t==
null?Hl:zn(t,l,e.scales[n].log,!1)}var _c=bs;function ks(e,t,l,n){return t==null?Hl:Uo(t,l,e.scales[n].log,!1)}var pc=ks;function hc(e,t,l,n,i){let s=Ye(dr(e),dr(
t)),u=t-e,a=yt(i/n*u,l);do{let _=l[a],h=n*_/u;if(h>=i&&s+(_<5?Bt.get(_):0)<=17)return[_,h]}while(++a<l.length);return[0,0]}function Nr(e){let t,l;return e=e.replace(
/(\d+)px/,(n,i)=>(t=Pe((l=+i)*re))+"px"),[e,t,l]}function dc(e){e.show&&[e.font,e.labelFont].forEach(t=>{let l=_e(t[2]*re,1);t[0]=t[0].replace(/[0-9.]+px/,l+"px"),
t[1]=l})}function Ie(e,t,l){let n={mode:ne(e.mode,1)},i=n.mode;function s(o,r,f,c){let p=r.valToPct(o);return c+f*(r.dir==-1?1-p:p)}function u(o,r,f,c){let p=r.
valToPct(o);return c+f*(r.dir==-1?p:1-p)}function a(o,r,f,c){return r.ori==0?s(o,r,f,c):u(o,r,f,c)}n.valToPosH=s,n.valToPosV=u;let _=!1;n.status=0;let h=n.root=
at(Su);if(e.id!=null&&(h.id=e.id),lt(h,e.class),e.title){let o=at(ku,h);o.textContent=e.title}let d=vt("canvas"),m=n.ctx=d.getContext("2d"),v=at(Au,h);sl("click",
v,o=>{o.target===A&&(he!=Al||we!=Tl)&&Oe.click(n,o)},!0);let g=n.under=at(Tu,v);v.appendChild(d);let A=n.over=at(Cu,v);e=Vl(e);let E=+ne(e.pxAlign,1),P=zr(E);(e.
plugins||[]).forEach(o=>{o.opts&&(e=o.opts(n,e)||e)});let D=e.ms||.001,S=n.series=i==1?Vr(e.series||[],Cr,Lr,!1):fc(e.series||[null],Dr),F=n.axes=Vr(e.axes||[],
Tr,Pr,!0),b=n.scales={},k=n.bands=e.bands||[];k.forEach(o=>{o.fill=X(o.fill||null),o.dir=ne(o.dir,-1)});let w=i==2?S[1].facets[0].scale:S[0].scale,L={axes:Bs,series:Ns},
V=(e.drawOrder||["axes","series"]).map(o=>L[o]);function I(o){let r=o.distr==3?f=>Lt(f>0?f:o.clamp(n,f,o.min,o.max,o.key)):o.distr==4?f=>Ao(f,o.asinh):o.distr==
100?f=>o.fwd(f):f=>f;return f=>{let c=r(f),{_min:p,_max:y}=o,x=y-p;return(c-p)/x}}function W(o){let r=b[o];if(r==null){let f=(e.scales||nn)[o]||nn;if(f.from!=null){
W(f.from);let c=Te({},b[f.from],f,{key:o});c.valToPct=I(c),b[o]=c}else{r=b[o]=Te({},o==w?_s:Zf,f),r.key=o;let c=r.time,p=r.range,y=Ut(p);if((o!=w||i==2&&!c)&&(y&&
(p[0]==null||p[1]==null)&&(p={min:p[0]==null?_r:{mode:1,hard:p[0],soft:p[0]},max:p[1]==null?_r:{mode:1,hard:p[1],soft:p[1]}},y=!1),!y&&Hn(p))){let x=p;p=(T,C,R)=>C==
null?Hl:Dn(C,R,x)}r.range=X(p||(c?cc:o==w?r.distr==3?_c:r.distr==4?pc:xs:r.distr==3?bs:r.distr==4?ks:ac)),r.auto=X(y?!1:r.auto),r.clamp=X(r.clamp||Jf),r._min=r.
_max=null,r.valToPct=I(r)}}}W("x"),W("y"),i==1&&S.forEach(o=>{W(o.scale)}),F.forEach(o=>{W(o.scale)});for(let o in e.scales)W(o);let M=b[w],Y=M.distr,z,j;M.ori==
0?(lt(h,xu),z=s,j=u):(lt(h,bu),z=u,j=s);let U={};for(let o in b){let r=b[o];(r.min!=null||r.max!=null)&&(U[o]={min:r.min,max:r.max},r.min=r.max=null)}let ee=e.tzDate||
(o=>new Date(Pe(o/D))),$=e.fmtDate||$o,Ke=D==1?bf(ee):Tf(ee),ve=br(ee,xr(D==1?xf:Af,$)),te=Ar(ee,kr(Mf,$)),fe=[],Z=n.legend=Te({},Df,e.legend),B=n.cursor=Te({},
Vf,{drag:{y:i==2}},e.cursor),Ce=Z.show,Ue=B.show,ye=Z.markers;Z.idxs=fe,ye.width=X(ye.width),ye.dash=X(ye.dash),ye.stroke=X(ye.stroke),ye.fill=X(ye.fill);let se,
pt,Ze,Se=[],St=[],Pt,it=!1,zt={};if(Z.live){let o=S[1]?S[1].values:null;it=o!=null,Pt=it?o(n,1,0):{_:0};for(let r in Pt)zt[r]=Wo}if(Ce)if(se=vt("table",Fu,h),Ze=
vt("tbody",null,se),Z.mount(n,se),it){pt=vt("thead",null,se,Ze);let o=vt("tr",null,pt);vt("th",null,o);for(var al in Pt)vt("th",Xi,o).textContent=al}else lt(se,
Ru),Z.live&&lt(se,zu);let _l={show:!0},Ul={show:!1};function sn(o,r){if(r==0&&(it||!Z.live||i==2))return Hl;let f=[],c=vt("tr",Hu,Ze,Ze.childNodes[r]);lt(c,o.class),
o.show||lt(c,rl);let p=vt("th",null,c);if(ye.show){let T=at(Vu,p);if(r>0){let C=ye.width(n,r);C&&(T.style.border=C+"px "+ye.dash(n,r)+" "+ye.stroke(n,r)),T.style.
background=ye.fill(n,r)}}let y=at(Xi,p);o.label instanceof HTMLElement?y.appendChild(o.label):y.textContent=o.label,r>0&&(ye.show||(y.style.color=o.width>0?ye.stroke(
n,r):ye.fill(n,r)),Be("click",p,T=>{if(B._lock)return;qt(T);let C=S.indexOf(o);if((T.ctrlKey||T.metaKey)!=Z.isolate){let R=S.some((H,O)=>O>0&&O!=C&&H.show);S.forEach(
(H,O)=>{O>0&&kt(O,R?O==C?_l:Ul:_l,!0,ke.setSeries)})}else kt(C,{show:!o.show},!0,ke.setSeries)},!1),ml&&Be(nr,p,T=>{B._lock||(qt(T),kt(S.indexOf(o),Ml,!0,ke.setSeries))},
!1));for(var x in Pt){let T=vt("td",Nu,c);T.textContent="--",f.push(T)}return[c,f]}let Gt=new Map;function Be(o,r,f,c=!0){let p=Gt.get(r)||{},y=B.bind[o](n,r,f,
c);y&&(sl(o,r,p[o]=y),Gt.set(r,p))}function pl(o,r,f){let c=Gt.get(r)||{};for(let p in c)(o==null||p==o)&&(Lo(p,r,c[p]),delete c[p]);o==null&&Gt.delete(r)}let Et=0,
jt=0,J=0,N=0,pe=0,Me=0,hl=pe,$t=Me,xt=J,Yt=N,Qe=0,rt=0,qe=0,ht=0;n.bbox={};let In=!1,un=!1,dl=!1,Kt=!1,fn=!1,st=!1;function Un(o,r,f){(f||o!=n.width||r!=n.height)&&
ei(o,r),Sl(!1),dl=!0,un=!0,xl()}function ei(o,r){n.width=Et=J=o,n.height=jt=N=r,pe=Me=0,Ds(),Ls();let f=n.bbox;Qe=f.left=ol(pe*re,.5),rt=f.top=ol(Me*re,.5),qe=f.
width=ol(J*re,.5),ht=f.height=ol(N*re,.5)}let Ms=3;function Ps(){let o=!1,r=0;for(;!o;){r++;let f=Is(r),c=Us(r);o=r==Ms||f&&c,o||(ei(n.width,n.height),un=!0)}}function Es({
width:o,height:r}){Un(o,r)}n.setSize=Es;function Ds(){let o=!1,r=!1,f=!1,c=!1;F.forEach((p,y)=>{if(p.show&&p._show){let{side:x,_size:T}=p,C=x%2,R=p.label!=null?
p.labelSize:0,H=T+R;H>0&&(C?(J-=H,x==3?(pe+=H,c=!0):f=!0):(N-=H,x==0?(Me+=H,o=!0):r=!0))}}),Jt[0]=o,Jt[1]=f,Jt[2]=r,Jt[3]=c,J-=Rt[1]+Rt[3],pe+=Rt[3],N-=Rt[2]+Rt[0],
Me+=Rt[0]}function Ls(){let o=pe+J,r=Me+N,f=pe,c=Me;function p(y,x){switch(y){case 1:return o+=x,o-x;case 2:return r+=x,r-x;case 3:return f-=x,f+x;case 0:return c-=
x,c+x}}F.forEach((y,x)=>{if(y.show&&y._show){let T=y.side;y._pos=p(T,y._size),y.label!=null&&(y._lpos=p(T,y.labelSize))}})}if(B.dataIdx==null){let o=B.hover,r=o.
skip=new Set(o.skip??[]);r.add(void 0);let f=o.prox=X(o.prox),c=o.bias??=0;B.dataIdx=(p,y,x,T)=>{if(y==0)return x;let C=x,R=f(p,y,x,T)??ae,H=R>=0&&R<ae,O=M.ori==
0?J:N,q=B.left,oe=t[0],le=t[y];if(r.has(le[x])){C=null;let Q=null,K=null,G;if(c==0||c==-1)for(G=x;Q==null&&G-- >0;)r.has(le[G])||(Q=G);if(c==0||c==1)for(G=x;K==
null&&G++<le.length;)r.has(le[G])||(K=G);if(Q!=null||K!=null)if(H){let me=Q==null?-1/0:z(oe[Q],M,O,0),xe=K==null?1/0:z(oe[K],M,O,0),He=q-me,ce=xe-q;He<=ce?He<=R&&
(C=Q):ce<=R&&(C=K)}else C=K==null?Q:Q==null?K:x-Q<=K-x?Q:K}else H&&Ee(q-z(oe[x],M,O,0))>R&&(C=null);return C}}let qt=o=>{B.event=o};B.idxs=fe,B._lock=!1;let We=B.
points;We.show=X(We.show),We.size=X(We.size),We.stroke=X(We.stroke),We.width=X(We.width),We.fill=X(We.fill);let bt=n.focus=Te({},e.focus||{alpha:.3},B.focus),ml=bt.
prox>=0,gl=ml&&We.one,ut=[],vl=[],yl=[];function ti(o,r){let f=We.show(n,r);if(f instanceof HTMLElement)return lt(f,Lu),lt(f,o.class),Mt(f,-10,-10,J,N),A.insertBefore(
f,ut[r]),f}function li(o,r){if(i==1||r>0){let f=i==1&&b[o.scale].time,c=o.value;o.value=f?vr(c)?Ar(ee,kr(c,$)):c||te:c||Yf,o.label=o.label||(f?Of:Nf)}if(gl||r>0){
o.width=o.width==null?1:o.width,o.paths=o.paths||sc||Ju,o.fillTo=X(o.fillTo||Qf),o.pxAlign=+ne(o.pxAlign,E),o.pxRound=zr(o.pxAlign),o.stroke=X(o.stroke||null),o.
fill=X(o.fill||null),o._stroke=o._fill=o._paths=o._focus=null;let f=Kf(Ye(1,o.width),1),c=o.points=Te({},{size:f,width:Ye(1,f*.2),stroke:o.stroke,space:f*2,paths:uc,
_stroke:null,_fill:null},o.points);c.show=X(c.show),c.filter=X(c.filter),c.fill=X(c.fill),c.stroke=X(c.stroke),c.paths=X(c.paths),c.pxAlign=o.pxAlign}if(Ce){let f=sn(
o,r);Se.splice(r,0,f[0]),St.splice(r,0,f[1]),Z.values.push(null)}if(Ue){fe.splice(r,0,null);let f=null;gl?r==0&&(f=ti(o,r)):r>0&&(f=ti(o,r)),ut.splice(r,0,f),vl.
splice(r,0,0),yl.splice(r,0,0)}Re("addSeries",r)}function Fs(o,r){r=r??S.length,o=i==1?No(o,r,Cr,Lr):No(o,r,{},Dr),S.splice(r,0,o),li(S[r],r)}n.addSeries=Fs;function zs(o){
if(S.splice(o,1),Ce){Z.values.splice(o,1),St.splice(o,1);let r=Se.splice(o,1)[0];pl(null,r.firstChild),r.remove()}Ue&&(fe.splice(o,1),ut.splice(o,1)[0].remove(),
vl.splice(o,1),yl.splice(o,1)),Re("delSeries",o)}n.delSeries=zs;let Jt=[!1,!1,!1,!1];function Rs(o,r){if(o._show=o.show,o.show){let f=o.side%2,c=b[o.scale];c==null&&
(o.scale=f?S[1].scale:w,c=b[o.scale]);let p=c.time;o.size=X(o.size),o.space=X(o.space),o.rotate=X(o.rotate),Ut(o.incrs)&&o.incrs.forEach(x=>{!Bt.has(x)&&Bt.set(
x,Yr(x))}),o.incrs=X(o.incrs||(c.distr==2?yf:p?D==1?Sf:kf:il)),o.splits=X(o.splits||(p&&c.distr==1?Ke:c.distr==3?zo:c.distr==4?Uf:If)),o.stroke=X(o.stroke),o.grid.
stroke=X(o.grid.stroke),o.ticks.stroke=X(o.ticks.stroke),o.border.stroke=X(o.border.stroke);let y=o.values;o.values=Ut(y)&&!Ut(y[0])?X(y):p?Ut(y)?br(ee,xr(y,$)):
vr(y)?Cf(ee,y):y||ve:y||Wf,o.filter=X(o.filter||(c.distr>=3&&c.log==10?jf:c.distr==3&&c.log==2?$f:jr)),o.font=Nr(o.font),o.labelFont=Nr(o.labelFont),o._size=o.size(
n,null,r,0),o._space=o._rotate=o._incrs=o._found=o._splits=o._values=null,o._size>0&&(Jt[r]=!0,o._el=at(Mu,v))}}function Bl(o,r,f,c){let[p,y,x,T]=f,C=r%2,R=0;return C==
0&&(T||y)&&(R=r==0&&!p||r==2&&!x?Pe(Tr.size/3):0),C==1&&(p||x)&&(R=r==1&&!y||r==3&&!T?Pe(Pr.size/2):0),R}let ni=n.padding=(e.padding||[Bl,Bl,Bl,Bl]).map(o=>X(ne(
o,Bl))),Rt=n._padding=ni.map((o,r)=>o(n,r,Jt,0)),Ne,De=null,Le=null,cn=i==1?S[0].idxs:null,dt=null,Gl=!1;function oi(o,r){if(t=o??[],n.data=n._data=t,i==2){Ne=0;
for(let f=1;f<S.length;f++)Ne+=t[f][0].length}else{t.length==0&&(n.data=n._data=t=[[]]),dt=t[0],Ne=dt.length;let f=t;if(Y==2){f=t.slice();let c=f[0]=Array(Ne);for(let p=0;p<
Ne;p++)c[p]=p}n._data=t=f}if(Sl(!0),Re("setData"),Y==2&&(dl=!0),r!==!1){let f=M;f.auto(n,Gl)?Bn():Vt(w,f.min,f.max),Kt=Kt||B.left>=0,st=!0,xl()}}n.setData=oi;function Bn(){
Gl=!0;let o,r;i==1&&(Ne>0?(De=cn[0]=0,Le=cn[1]=Ne-1,o=t[0][De],r=t[0][Le],Y==2?(o=De,r=Le):o==r&&(Y==3?[o,r]=zn(o,o,M.log,!1):Y==4?[o,r]=Uo(o,o,M.log,!1):M.time?
r=o+Pe(86400/D):[o,r]=Dn(o,r,Bo,!0))):(De=cn[0]=o=null,Le=cn[1]=r=null)),Vt(w,o,r)}let an,wl,Gn,jn,$n,Yn,Kn,qn,Jn,Je;function ii(o,r,f,c,p,y){o??=tr,f??=jo,c??=
"butt",p??=tr,y??="round",o!=an&&(m.strokeStyle=an=o),p!=wl&&(m.fillStyle=wl=p),r!=Gn&&(m.lineWidth=Gn=r),y!=$n&&(m.lineJoin=$n=y),c!=Yn&&(m.lineCap=Yn=c),f!=jn&&
m.setLineDash(jn=f)}function ri(o,r,f,c){r!=wl&&(m.fillStyle=wl=r),o!=Kn&&(m.font=Kn=o),f!=qn&&(m.textAlign=qn=f),c!=Jn&&(m.textBaseline=Jn=c)}function Zn(o,r,f,c,p=0){
if(c.length>0&&o.auto(n,Gl)&&(r==null||r.min==null)){let y=ne(De,0),x=ne(Le,c.length-1),T=f.min==null?Gu(c,y,x,p,o.distr==3):[f.min,f.max];o.min=wt(o.min,f.min=
T[0]),o.max=Ye(o.max,f.max=T[1])}}let si={min:null,max:null};function Hs(){for(let c in b){let p=b[c];U[c]==null&&(p.min==null||U[w]!=null&&p.auto(n,Gl))&&(U[c]=
si)}for(let c in b){let p=b[c];U[c]==null&&p.from!=null&&U[p.from]!=null&&(U[c]=si)}U[w]!=null&&Sl(!0);let o={};for(let c in U){let p=U[c];if(p!=null){let y=o[c]=
Vl(b[c],Xu);if(p.min!=null)Te(y,p);else if(c!=w||i==2)if(Ne==0&&y.from==null){let x=y.range(n,null,null,c);y.min=x[0],y.max=x[1]}else y.min=ae,y.max=-ae}}if(Ne>
0){S.forEach((c,p)=>{if(i==1){let y=c.scale,x=U[y];if(x==null)return;let T=o[y];if(p==0){let C=T.range(n,T.min,T.max,y);T.min=C[0],T.max=C[1],De=yt(T.min,t[0]),
Le=yt(T.max,t[0]),Le-De>1&&(t[0][De]<T.min&&De++,t[0][Le]>T.max&&Le--),c.min=dt[De],c.max=dt[Le]}else c.show&&c.auto&&Zn(T,x,c,t[p],c.sorted);c.idxs[0]=De,c.idxs[1]=
Le}else if(p>0&&c.show&&c.auto){let[y,x]=c.facets,T=y.scale,C=x.scale,[R,H]=t[p],O=o[T],q=o[C];O!=null&&Zn(O,U[T],y,R,y.sorted),q!=null&&Zn(q,U[C],x,H,x.sorted),
c.min=x.min,c.max=x.max}});for(let c in o){let p=o[c],y=U[c];if(p.from==null&&(y==null||y.min==null)){let x=p.range(n,p.min==ae?null:p.min,p.max==-ae?null:p.max,
c);p.min=x[0],p.max=x[1]}}}for(let c in o){let p=o[c];if(p.from!=null){let y=o[p.from];if(y.min==null)p.min=p.max=null;else{let x=p.range(n,y.min,y.max,c);p.min=
x[0],p.max=x[1]}}}let r={},f=!1;for(let c in o){let p=o[c],y=b[c];if(y.min!=p.min||y.max!=p.max){y.min=p.min,y.max=p.max;let x=y.distr;y._min=x==3?Lt(y.min):x==
4?Ao(y.min,y.asinh):x==100?y.fwd(y.min):y.min,y._max=x==3?Lt(y.max):x==4?Ao(y.max,y.asinh):x==100?y.fwd(y.max):y.max,r[c]=f=!0}}if(f){S.forEach((c,p)=>{i==2?p>0&&
r.y&&(c._paths=null):r[c.scale]&&(c._paths=null)});for(let c in r)dl=!0,Re("setScale",c);Ue&&B.left>=0&&(Kt=st=!0)}for(let c in U)U[c]=null}function Vs(o){let r=Fo(
De-1,0,Ne-1),f=Fo(Le+1,0,Ne-1);for(;o[r]==null&&r>0;)r--;for(;o[f]==null&&f<Ne-1;)f++;return[r,f]}function Ns(){if(Ne>0){let o=S.some(r=>r._focus)&&Je!=bt.alpha;
o&&(m.globalAlpha=Je=bt.alpha),S.forEach((r,f)=>{if(f>0&&r.show&&(ui(f,!1),ui(f,!0),r._paths==null)){let c=Je;Je!=r.alpha&&(m.globalAlpha=Je=r.alpha);let p=i==2?
[0,t[f][0].length-1]:Vs(t[f]);r._paths=r.paths(n,f,p[0],p[1]),Je!=c&&(m.globalAlpha=Je=c)}}),S.forEach((r,f)=>{if(f>0&&r.show){let c=Je;Je!=r.alpha&&(m.globalAlpha=
Je=r.alpha),r._paths!=null&&fi(f,!1);{let p=r._paths!=null?r._paths.gaps:null,y=r.points.show(n,f,De,Le,p),x=r.points.filter(n,f,y,p);(y||x)&&(r.points._paths=r.
points.paths(n,f,De,Le,x),fi(f,!0))}Je!=c&&(m.globalAlpha=Je=c),Re("drawSeries",f)}}),o&&(m.globalAlpha=Je=1)}}function ui(o,r){let f=r?S[o].points:S[o];f._stroke=
f.stroke(n,o),f._fill=f.fill(n,o)}function fi(o,r){let f=r?S[o].points:S[o],{stroke:c,fill:p,clip:y,flags:x,_stroke:T=f._stroke,_fill:C=f._fill,_width:R=f.width}=f.
_paths;R=_e(R*re,3);let H=null,O=R%2/2;r&&C==null&&(C=R>0?"#fff":T);let q=f.pxAlign==1&&O>0;if(q&&m.translate(O,O),!r){let oe=Qe-R/2,le=rt-R/2,Q=qe+R,K=ht+R;H=new Path2D,
H.rect(oe,le,Q,K)}r?Qn(T,R,f.dash,f.cap,C,c,p,x,y):Os(o,T,R,f.dash,f.cap,C,c,p,x,H,y),q&&m.translate(-O,-O)}function Os(o,r,f,c,p,y,x,T,C,R,H){let O=!1;C!=0&&k.
forEach((q,oe)=>{if(q.series[0]==o){let le=S[q.series[1]],Q=t[q.series[1]],K=(le._paths||nn).band;Ut(K)&&(K=q.dir==1?K[0]:K[1]);let G,me=null;le.show&&K&&$u(Q,De,
Le)?(me=q.fill(n,oe)||y,G=le._paths.clip):K=null,Qn(r,f,c,p,me,x,T,C,R,H,G,K),O=!0}}),O||Qn(r,f,c,p,y,x,T,C,R,H)}let ci=Nl|Ho;function Qn(o,r,f,c,p,y,x,T,C,R,H,O){
ii(o,r,f,c,p),(C||R||O)&&(m.save(),C&&m.clip(C),R&&m.clip(R)),O?(T&ci)==ci?(m.clip(O),H&&m.clip(H),pn(p,x),_n(o,y,r)):T&Ho?(pn(p,x),m.clip(O),_n(o,y,r)):T&Nl&&(m.
save(),m.clip(O),H&&m.clip(H),pn(p,x),m.restore(),_n(o,y,r)):(pn(p,x),_n(o,y,r)),(C||R||O)&&m.restore()}function _n(o,r,f){f>0&&(r instanceof Map?r.forEach((c,p)=>{
m.strokeStyle=an=p,m.stroke(c)}):r!=null&&o&&m.stroke(r))}function pn(o,r){r instanceof Map?r.forEach((f,c)=>{m.fillStyle=wl=c,m.fill(f)}):r!=null&&o&&m.fill(r)}
function Ws(o,r,f,c){let p=F[o],y;if(c<=0)y=[0,0];else{let x=p._space=p.space(n,o,r,f,c),T=p._incrs=p.incrs(n,o,r,f,c,x);y=hc(r,f,T,c,x)}return p._found=y}function Xn(o,r,f,c,p,y,x,T,C,R){
let H=x%2/2;E==1&&m.translate(H,H),ii(T,x,C,R,T),m.beginPath();let O,q,oe,le,Q=p+(c==0||c==3?-y:y);f==0?(q=p,le=Q):(O=p,oe=Q);for(let K=0;K<o.length;K++)r[K]!=null&&
(f==0?O=oe=o[K]:q=le=o[K],m.moveTo(O,q),m.lineTo(oe,le));m.stroke(),E==1&&m.translate(-H,-H)}function Is(o){let r=!0;return F.forEach((f,c)=>{if(!f.show)return;
let p=b[f.scale];if(p.min==null){f._show&&(r=!1,f._show=!1,Sl(!1));return}else f._show||(r=!1,f._show=!0,Sl(!1));let y=f.side,x=y%2,{min:T,max:C}=p,[R,H]=Ws(c,T,
C,x==0?J:N);if(H==0)return;let O=p.distr==2,q=f._splits=f.splits(n,c,T,C,R,H,O),oe=p.distr==2?q.map(G=>dt[G]):q,le=p.distr==2?dt[q[1]]-dt[q[0]]:R,Q=f._values=f.
values(n,f.filter(n,oe,c,H,le),c,H,le);f._rotate=y==2?f.rotate(n,Q,c,H):0;let K=f._size;f._size=_t(f.size(n,Q,c,o)),K!=null&&f._size!=K&&(r=!1)}),r}function Us(o){
let r=!0;return ni.forEach((f,c)=>{let p=f(n,c,Jt,o);p!=Rt[c]&&(r=!1),Rt[c]=p}),r}function Bs(){for(let o=0;o<F.length;o++){let r=F[o];if(!r.show||!r._show)continue;
let f=r.side,c=f%2,p,y,x=r.stroke(n,o),T=f==0||f==3?-1:1,[C,R]=r._found;if(r.label!=null){let je=r.labelGap*T,tt=Pe((r._lpos+je)*re);ri(r.labelFont[0],x,"center",
f==2?"top":er),m.save(),c==1?(p=y=0,m.translate(tt,Pe(rt+ht/2)),m.rotate((f==3?-Pn:Pn)/2)):(p=Pe(Qe+qe/2),y=tt);let Xt=Br(r.label)?r.label(n,o,C,R):r.label;m.fillText(
Xt,p,y),m.restore()}if(R==0)continue;let H=b[r.scale],O=c==0?qe:ht,q=c==0?Qe:rt,oe=r._splits,le=H.distr==2?oe.map(je=>dt[je]):oe,Q=H.distr==2?dt[oe[1]]-dt[oe[0]]:
C,K=r.ticks,G=r.border,me=K.show?K.size:0,xe=Pe(me*re),He=Pe((r.alignTo==2?r._size-me-r.gap:r.gap)*re),ce=r._rotate*-Pn/180,be=P(r._pos*re),Xe=(xe+He)*T,Ge=be+Xe;
y=c==0?Ge:0,p=c==1?Ge:0;let ft=r.font[0],mt=r.align==1?Ll:r.align==2?xo:ce>0?Ll:ce<0?xo:c==0?"center":f==3?xo:Ll,Tt=ce||c==1?"middle":f==2?"top":er;ri(ft,x,mt,Tt);
let et=r.font[1]*r.lineGap,ct=oe.map(je=>P(a(je,H,O,q))),gt=r._values;for(let je=0;je<gt.length;je++){let tt=gt[je];if(tt!=null){c==0?p=ct[je]:y=ct[je],tt=""+tt;
let Xt=tt.indexOf(`
`)==-1?[tt]:tt.split(/\n/gm);for(let $e=0;$e<Xt.length;$e++){let Pi=Xt[$e];ce?(m.save(),m.translate(p,y+$e*et),m.rotate(ce),m.fillText(Pi,0,0),m.restore()):m.fillText(
Pi,p,y+$e*et)}}}K.show&&Xn(ct,K.filter(n,le,o,R,Q),c,f,be,xe,_e(K.width*re,3),K.stroke(n,o),K.dash,K.cap);let Ct=r.grid;Ct.show&&Xn(ct,Ct.filter(n,le,o,R,Q),c,c==
0?2:1,c==0?rt:Qe,c==0?ht:qe,_e(Ct.width*re,3),Ct.stroke(n,o),Ct.dash,Ct.cap),G.show&&Xn([be],[1],c==0?1:0,c==0?1:2,c==1?rt:Qe,c==1?ht:qe,_e(G.width*re,3),G.stroke(
n,o),G.dash,G.cap)}Re("drawAxes")}function Sl(o){S.forEach((r,f)=>{f>0&&(r._paths=null,o&&(i==1?(r.min=null,r.max=null):r.facets.forEach(c=>{c.min=null,c.max=null})))})}
let hn=!1,eo=!1,jl=[];function Gs(){eo=!1;for(let o=0;o<jl.length;o++)Re(...jl[o]);jl.length=0}function xl(){hn||(sf(ai),hn=!0)}function js(o,r=!1){hn=!0,eo=r,o(
n),ai(),r&&jl.length>0&&queueMicrotask(Gs)}n.batch=js;function ai(){if(In&&(Hs(),In=!1),dl&&(Ps(),dl=!1),un){if(ge(g,Ll,pe),ge(g,"top",Me),ge(g,Xl,J),ge(g,en,N),
ge(A,Ll,pe),ge(A,"top",Me),ge(A,Xl,J),ge(A,en,N),ge(v,Xl,Et),ge(v,en,jt),d.width=Pe(Et*re),d.height=Pe(jt*re),F.forEach(({_el:o,_show:r,_size:f,_pos:c,side:p})=>{
if(o!=null)if(r){let y=p===3||p===0?f:0,x=p%2==1;ge(o,x?"left":"top",c-y),ge(o,x?"width":"height",f),ge(o,x?"top":"left",x?Me:pe),ge(o,x?"height":"width",x?N:J),
Do(o,rl)}else lt(o,rl)}),an=wl=Gn=$n=Yn=Kn=qn=Jn=jn=null,Je=1,Kl(!0),pe!=hl||Me!=$t||J!=xt||N!=Yt){Sl(!1);let o=J/xt,r=N/Yt;if(Ue&&!Kt&&B.left>=0){B.left*=o,B.top*=
r,bl&&Mt(bl,Pe(B.left),0,J,N),kl&&Mt(kl,0,Pe(B.top),J,N);for(let f=0;f<ut.length;f++){let c=ut[f];c!=null&&(vl[f]*=o,yl[f]*=r,Mt(c,_t(vl[f]),_t(yl[f]),J,N))}}if(de.
show&&!fn&&de.left>=0&&de.width>0){de.left*=o,de.width*=o,de.top*=r,de.height*=r;for(let f in ro)ge(Cl,f,de[f])}hl=pe,$t=Me,xt=J,Yt=N}Re("setSize"),un=!1}Et>0&&
jt>0&&(m.clearRect(0,0,d.width,d.height),Re("drawClear"),V.forEach(o=>o()),Re("draw")),de.show&&fn&&(dn(de),fn=!1),Ue&&Kt&&(Qt(null,!0,!1),Kt=!1),Z.show&&Z.live&&
st&&(oo(),st=!1),_||(_=!0,n.status=1,Re("ready")),Gl=!1,hn=!1}n.redraw=(o,r)=>{dl=r||!1,o!==!1?Vt(w,M.min,M.max):xl()};function to(o,r){let f=b[o];if(f.from==null){
if(Ne==0){let c=f.range(n,r.min,r.max,o);r.min=c[0],r.max=c[1]}if(r.min>r.max){let c=r.min;r.min=r.max,r.max=c}if(Ne>1&&r.min!=null&&r.max!=null&&r.max-r.min<1e-16)
return;o==w&&f.distr==2&&Ne>0&&(r.min=yt(r.min,t[0]),r.max=yt(r.max,t[0]),r.min==r.max&&r.max++),U[o]=r,In=!0,xl()}}n.setScale=to;let lo,no,bl,kl,_i,pi,Al,Tl,hi,
di,he,we,Ht=!1,Oe=B.drag,Fe=Oe.x,ze=Oe.y;Ue&&(B.x&&(lo=at(Eu,A)),B.y&&(no=at(Du,A)),M.ori==0?(bl=lo,kl=no):(bl=no,kl=lo),he=B.left,we=B.top);let de=n.select=Te(
{show:!0,over:!0,left:0,width:0,top:0,height:0},e.select),Cl=de.show?at(Pu,de.over?A:g):null;function dn(o,r){if(de.show){for(let f in o)de[f]=o[f],f in ro&&ge(
Cl,f,o[f]);r!==!1&&Re("setSelect")}}n.setSelect=dn;function $s(o){if(S[o].show)Ce&&Do(Se[o],rl);else if(Ce&&lt(Se[o],rl),Ue){let f=gl?ut[0]:ut[o];f!=null&&Mt(f,
-10,-10,J,N)}}function Vt(o,r,f){to(o,{min:r,max:f})}function kt(o,r,f,c){r.focus!=null&&Zs(o),r.show!=null&&S.forEach((p,y)=>{y>0&&(o==y||o==null)&&(p.show=r.show,
$s(y),i==2?(Vt(p.facets[0].scale,null,null),Vt(p.facets[1].scale,null,null)):Vt(p.scale,null,null),xl())}),f!==!1&&Re("setSeries",o,r),c&&ql("setSeries",n,o,r)}
n.setSeries=kt;function Ys(o,r){Te(k[o],r)}function Ks(o,r){o.fill=X(o.fill||null),o.dir=ne(o.dir,-1),r=r??k.length,k.splice(r,0,o)}function qs(o){o==null?k.length=
0:k.splice(o,1)}n.addBand=Ks,n.setBand=Ys,n.delBand=qs;function Js(o,r){S[o].alpha=r,Ue&&ut[o]!=null&&(ut[o].style.opacity=r),Ce&&Se[o]&&(Se[o].style.opacity=r)}
let Dt,Nt,Zt,Ml={focus:!0};function Zs(o){if(o!=Zt){let r=o==null,f=bt.alpha!=1;S.forEach((c,p)=>{if(i==1||p>0){let y=r||p==0||p==o;c._focus=r?null:y,f&&Js(p,y?
1:bt.alpha)}}),Zt=o,f&&xl()}}Ce&&ml&&Be(or,se,o=>{B._lock||(qt(o),Zt!=null&&kt(null,Ml,!0,ke.setSeries))});function At(o,r,f){let c=b[r];f&&(o=o/re-(c.ori==1?Me:
pe));let p=J;c.ori==1&&(p=N,o=p-o),c.dir==-1&&(o=p-o);let y=c._min,x=c._max,T=o/p,C=y+(x-y)*T,R=c.distr;return R==3?Rl(10,C):R==4?Ku(C,c.asinh):R==100?c.bwd(C):
C}function Qs(o,r){let f=At(o,w,r);return yt(f,t[0],De,Le)}n.valToIdx=o=>yt(o,t[0]),n.posToIdx=Qs,n.posToVal=At,n.valToPos=(o,r,f)=>b[r].ori==0?s(o,b[r],f?qe:J,
f?Qe:0):u(o,b[r],f?ht:N,f?rt:0),n.setCursor=(o,r,f)=>{he=o.left,we=o.top,Qt(null,r,f)};function mi(o,r){ge(Cl,Ll,de.left=o),ge(Cl,Xl,de.width=r)}function gi(o,r){
ge(Cl,"top",de.top=o),ge(Cl,en,de.height=r)}let $l=M.ori==0?mi:gi,Yl=M.ori==1?mi:gi;function Xs(){if(Ce&&Z.live)for(let o=i==2?1:0;o<S.length;o++){if(o==0&&it)continue;
let r=Z.values[o],f=0;for(let c in r)St[o][f++].firstChild.nodeValue=r[c]}}function oo(o,r){if(o!=null&&(o.idxs?o.idxs.forEach((f,c)=>{fe[c]=f}):Qu(o.idx)||fe.fill(
o.idx),Z.idx=fe[0]),Ce&&Z.live){for(let f=0;f<S.length;f++)(f>0||i==1&&!it)&&eu(f,fe[f]);Xs()}st=!1,r!==!1&&Re("setLegend")}n.setLegend=oo;function eu(o,r){let f=S[o],
c=o==0&&Y==2?dt:t[o],p;it?p=f.values(n,o,r)??zt:(p=f.value(n,r==null?null:c[r],o,r),p=p==null?zt:{_:p}),Z.values[o]=p}function Qt(o,r,f){hi=he,di=we,[he,we]=B.move(
n,he,we),B.left=he,B.top=we,Ue&&(bl&&Mt(bl,Pe(he),0,J,N),kl&&Mt(kl,0,Pe(we),J,N));let c,p=De>Le;Dt=ae,Nt=null;let y=M.ori==0?J:N,x=M.ori==1?J:N;if(he<0||Ne==0||
p){c=B.idx=null;for(let T=0;T<S.length;T++){let C=ut[T];C!=null&&Mt(C,-10,-10,J,N)}ml&&kt(null,Ml,!0,o==null&&ke.setSeries),Z.live&&(fe.fill(c),st=!0)}else{let T,
C,R;i==1&&(T=M.ori==0?he:we,C=At(T,w),c=B.idx=yt(C,t[0],De,Le),R=z(t[0][c],M,y,0));let H=-10,O=-10,q=0,oe=0,le=!0,Q="",K="";for(let G=i==2?1:0;G<S.length;G++){let me=S[G],
xe=fe[G],He=xe==null?null:i==1?t[G][xe]:t[G][1][xe],ce=B.dataIdx(n,G,c,C),be=ce==null?null:i==1?t[G][ce]:t[G][1][ce];if(st=st||be!=He||ce!=xe,fe[G]=ce,G>0&&me.show){
let Xe=ce==null?-10:ce==c?R:z(i==1?t[0][ce]:t[G][0][ce],M,y,0),Ge=be==null?-10:j(be,i==1?b[me.scale]:b[me.facets[1].scale],x,0);if(ml&&be!=null){let ft=M.ori==1?
he:we,mt=Ee(bt.dist(n,G,ce,Ge,ft));if(mt<Dt){let Tt=bt.bias;if(Tt!=0){let et=At(ft,me.scale),ct=be>=0?1:-1,gt=et>=0?1:-1;gt==ct&&(gt==1?Tt==1?be>=et:be<=et:Tt==
1?be<=et:be>=et)&&(Dt=mt,Nt=G)}else Dt=mt,Nt=G}}if(st||gl){let ft,mt;M.ori==0?(ft=Xe,mt=Ge):(ft=Ge,mt=Xe);let Tt,et,ct,gt,Ct,je,tt=!0,Xt=We.bbox;if(Xt!=null){tt=
!1;let $e=Xt(n,G);ct=$e.left,gt=$e.top,Tt=$e.width,et=$e.height}else ct=ft,gt=mt,Tt=et=We.size(n,G);if(je=We.fill(n,G),Ct=We.stroke(n,G),gl)G==Nt&&Dt<=bt.prox&&
(H=ct,O=gt,q=Tt,oe=et,le=tt,Q=je,K=Ct);else{let $e=ut[G];$e!=null&&(vl[G]=ct,yl[G]=gt,ar($e,Tt,et,tt),fr($e,je,Ct),Mt($e,_t(ct),_t(gt),J,N))}}}}if(gl){let G=bt.
prox,me=Zt==null?Dt<=G:Dt>G||Nt!=Zt;if(st||me){let xe=ut[0];xe!=null&&(vl[0]=H,yl[0]=O,ar(xe,q,oe,le),fr(xe,Q,K),Mt(xe,_t(H),_t(O),J,N))}}}if(de.show&&Ht)if(o!=
null){let[T,C]=ke.scales,[R,H]=ke.match,[O,q]=o.cursor.sync.scales,oe=o.cursor.drag;if(Fe=oe._x,ze=oe._y,Fe||ze){let{left:le,top:Q,width:K,height:G}=o.select,me=o.
scales[O].ori,xe=o.posToVal,He,ce,be,Xe,Ge,ft=T!=null&&R(T,O),mt=C!=null&&H(C,q);ft&&Fe?(me==0?(He=le,ce=K):(He=Q,ce=G),be=b[T],Xe=z(xe(He,O),be,y,0),Ge=z(xe(He+
ce,O),be,y,0),$l(wt(Xe,Ge),Ee(Ge-Xe))):$l(0,y),mt&&ze?(me==1?(He=le,ce=K):(He=Q,ce=G),be=b[C],Xe=j(xe(He,q),be,x,0),Ge=j(xe(He+ce,q),be,x,0),Yl(wt(Xe,Ge),Ee(Ge-
Xe))):Yl(0,x)}else so()}else{let T=Ee(hi-_i),C=Ee(di-pi);if(M.ori==1){let q=T;T=C,C=q}Fe=Oe.x&&T>=Oe.dist,ze=Oe.y&&C>=Oe.dist;let R=Oe.uni;R!=null?Fe&&ze&&(Fe=T>=
R,ze=C>=R,!Fe&&!ze&&(C>T?ze=!0:Fe=!0)):Oe.x&&Oe.y&&(Fe||ze)&&(Fe=ze=!0);let H,O;Fe&&(M.ori==0?(H=Al,O=he):(H=Tl,O=we),$l(wt(H,O),Ee(O-H)),ze||Yl(0,x)),ze&&(M.ori==
1?(H=Al,O=he):(H=Tl,O=we),Yl(wt(H,O),Ee(O-H)),Fe||$l(0,y)),!Fe&&!ze&&($l(0,0),Yl(0,0))}if(Oe._x=Fe,Oe._y=ze,o==null){if(f){if(Mi!=null){let[T,C]=ke.scales;ke.values[0]=
T!=null?At(M.ori==0?he:we,T):null,ke.values[1]=C!=null?At(M.ori==1?he:we,C):null}ql(bo,n,he,we,J,N,c)}if(ml){let T=f&&ke.setSeries,C=bt.prox;Zt==null?Dt<=C&&kt(
Nt,Ml,!0,T):Dt>C?kt(null,Ml,!0,T):Nt!=Zt&&kt(Nt,Ml,!0,T)}}st&&(Z.idx=c,oo()),r!==!1&&Re("setCursor")}let Ot=null;Object.defineProperty(n,"rect",{get(){return Ot==
null&&Kl(!1),Ot}});function Kl(o=!1){o?Ot=null:(Ot=A.getBoundingClientRect(),Re("syncRect",Ot))}function vi(o,r,f,c,p,y,x){B._lock||Ht&&o!=null&&o.movementX==0&&
o.movementY==0||(io(o,r,f,c,p,y,x,!1,o!=null),o!=null?Qt(null,!0,!0):Qt(r,!0,!1))}function io(o,r,f,c,p,y,x,T,C){if(Ot==null&&Kl(!1),qt(o),o!=null)f=o.clientX-Ot.
left,c=o.clientY-Ot.top;else{if(f<0||c<0){he=-10,we=-10;return}let[R,H]=ke.scales,O=r.cursor.sync,[q,oe]=O.values,[le,Q]=O.scales,[K,G]=ke.match,me=r.axes[0].side%
2==1,xe=M.ori==0?J:N,He=M.ori==1?J:N,ce=me?y:p,be=me?p:y,Xe=me?c:f,Ge=me?f:c;if(le!=null?f=K(R,le)?a(q,b[R],xe,0):-10:f=xe*(Xe/ce),Q!=null?c=G(H,Q)?a(oe,b[H],He,
0):-10:c=He*(Ge/be),M.ori==1){let ft=f;f=c,c=ft}}C&&(r==null||r.cursor.event.type==bo)&&((f<=1||f>=J-1)&&(f=ol(f,J)),(c<=1||c>=N-1)&&(c=ol(c,N))),T?(_i=f,pi=c,[
Al,Tl]=B.move(n,f,c)):(he=f,we=c)}let ro={width:0,height:0,left:0,top:0};function so(){dn(ro,!1)}let yi,wi,Si,xi;function bi(o,r,f,c,p,y,x){Ht=!0,Fe=ze=Oe._x=Oe.
_y=!1,io(o,r,f,c,p,y,x,!0,!1),o!=null&&(Be(ko,Po,ki,!1),ql(lr,n,Al,Tl,J,N,null));let{left:T,top:C,width:R,height:H}=de;yi=T,wi=C,Si=R,xi=H}function ki(o,r,f,c,p,y,x){
Ht=Oe._x=Oe._y=!1,io(o,r,f,c,p,y,x,!1,!0);let{left:T,top:C,width:R,height:H}=de,O=R>0||H>0,q=yi!=T||wi!=C||Si!=R||xi!=H;if(O&&q&&dn(de),Oe.setScale&&O&&q){let oe=T,
le=R,Q=C,K=H;if(M.ori==1&&(oe=C,le=H,Q=T,K=R),Fe&&Vt(w,At(oe,w),At(oe+le,w)),ze)for(let G in b){let me=b[G];G!=w&&me.from==null&&me.min!=ae&&Vt(G,At(Q+K,G),At(Q,
G))}so()}else B.lock&&(B._lock=!B._lock,Qt(r,!0,o!=null));o!=null&&(pl(ko,Po),ql(ko,n,he,we,J,N,null))}function tu(o,r,f,c,p,y,x){if(B._lock)return;qt(o);let T=Ht;
if(Ht){let C=!0,R=!0,H=10,O,q;M.ori==0?(O=Fe,q=ze):(O=ze,q=Fe),O&&q&&(C=he<=H||he>=J-H,R=we<=H||we>=N-H),O&&C&&(he=he<Al?0:J),q&&R&&(we=we<Tl?0:N),Qt(null,!0,!0),
Ht=!1}he=-10,we=-10,fe.fill(null),Qt(null,!0,!0),T&&(Ht=T)}function Ai(o,r,f,c,p,y,x){B._lock||(qt(o),Bn(),so(),o!=null&&ql(ir,n,he,we,J,N,null))}function Ti(){
F.forEach(dc),Un(n.width,n.height,!0)}sl(En,zl,Ti);let Pl={};Pl.mousedown=bi,Pl.mousemove=vi,Pl.mouseup=ki,Pl.dblclick=Ai,Pl.setSeries=(o,r,f,c)=>{let p=ke.match[2];
f=p(n,r,f),f!=-1&&kt(f,c,!0,!1)},Ue&&(Be(lr,A,bi),Be(bo,A,vi),Be(nr,A,o=>{qt(o),Kl(!1)}),Be(or,A,tu),Be(ir,A,Ai),Vo.add(n),n.syncRect=Kl);let mn=n.hooks=e.hooks||
{};function Re(o,r,f){eo?jl.push([o,r,f]):o in mn&&mn[o].forEach(c=>{c.call(null,n,r,f)})}(e.plugins||[]).forEach(o=>{for(let r in o.hooks)mn[r]=(mn[r]||[]).concat(
o.hooks[r])});let Ci=(o,r,f)=>f,ke=Te({key:null,setSeries:!1,filters:{pub:mr,sub:mr},scales:[w,S[1]?S[1].scale:null],match:[gr,gr,Ci],values:[null,null]},B.sync);
ke.match.length==2&&ke.match.push(Ci),B.sync=ke;let Mi=ke.key,uo=ps(Mi);function ql(o,r,f,c,p,y,x){ke.filters.pub(o,r,f,c,p,y,x)&&uo.pub(o,r,f,c,p,y,x)}uo.sub(n);
function lu(o,r,f,c,p,y,x){ke.filters.sub(o,r,f,c,p,y,x)&&Pl[o](null,r,f,c,p,y,x)}n.pub=lu;function nu(){uo.unsub(n),Vo.delete(n),Gt.clear(),Lo(En,zl,Ti),h.remove(),
se?.remove(),Re("destroy")}n.destroy=nu;function fo(){Re("init",e,t),oi(t||e.data,!1),U[w]?to(w,U[w]):Bn(),fn=de.show&&(de.width>0||de.height>0),Kt=st=!0,Un(e.width,
e.height)}return S.forEach(li),F.forEach(Rs),l?l instanceof HTMLElement?(l.appendChild(h),fo()):l(n,fo):fo(),n}Ie.assign=Te;Ie.fmtNum=Go;Ie.rangeNum=Dn;Ie.rangeLog=
zn;Ie.rangeAsinh=Uo;Ie.orient=fl;Ie.pxRatio=re;Ie.join=rf;Ie.fmtDate=$o,Ie.tzDate=gf;Ie.sync=ps;{Ie.addGap=Xf,Ie.clipGaps=Vn;let e=Ie.paths={points:ys};e.linear=
Ss,e.stepped=lc,e.bars=nc,e.spline=ic}var rn=class extends Error{constructor(t,l){super(t),this.name="ParseError",this.type=l.type,this.field=l.field,this.value=l.value,this.line=l.line}},As=10,mc=13,
cl=32;function Xo(e){}function gc(e){if(typeof e=="function")throw new TypeError("`config` must be an object, got a function instead. Did you mean `createParser\
({onEvent: fn})`?");let{onEvent:t=Xo,onError:l=Xo,onRetry:n=Xo,onComment:i,maxBufferSize:s}=e,u=[],a=0,_=!0,h,d="",m=0,v,g=!1;function A(k){if(g)throw new Error(
"Cannot feed parser: it was terminated after exceeding the configured max buffer size. Call `reset()` to resume parsing.");if(_&&(_=!1,k.charCodeAt(0)===239&&k.
charCodeAt(1)===187&&k.charCodeAt(2)===191&&(k=k.slice(3))),u.length===0){let V=P(k);V!==""&&(u.push(V),a=V.length),E();return}if(k.indexOf(`
`)===-1&&k.indexOf("\r")===-1){u.push(k),a+=k.length,E();return}u.push(k);let w=u.join("");u.length=0,a=0;let L=P(w);L!==""&&(u.push(L),a=L.length),E()}function E(){
s!==void 0&&(a+d.length<=s||(g=!0,u.length=0,a=0,h=void 0,d="",m=0,v=void 0,l(new rn(`Buffered data exceeded max buffer size of ${s} characters`,{type:"max-buff\
er-size-exceeded"}))))}function P(k){let w=0;if(k.indexOf("\r")===-1){let L=k.indexOf(`
`,w);for(;L!==-1;){if(w===L){m>0&&t({id:h,event:v,data:d}),h=void 0,d="",m=0,v=void 0,w=L+1,L=k.indexOf(`
`,w);continue}let V=k.charCodeAt(w);if(Ts(k,w,V)){let I=k.charCodeAt(w+5)===cl?w+6:w+5,W=k.slice(I,L);if(m===0&&k.charCodeAt(L+1)===As){t({id:h,event:v,data:W}),
h=void 0,d="",v=void 0,w=L+2,L=k.indexOf(`
`,w);continue}d=m===0?W:`${d}
${W}`,m++}else Cs(k,w,V)?v=k.slice(k.charCodeAt(w+6)===cl?w+7:w+6,L)||void 0:D(k,w,L);w=L+1,L=k.indexOf(`
`,w)}return k.slice(w)}for(;w<k.length;){let L=k.indexOf("\r",w),V=k.indexOf(`
`,w),I=-1;if(L!==-1&&V!==-1?I=L<V?L:V:L!==-1?L===k.length-1?I=-1:I=L:V!==-1&&(I=V),I===-1)break;D(k,w,I),w=I+1,k.charCodeAt(w-1)===mc&&k.charCodeAt(w)===As&&w++}
return k.slice(w)}function D(k,w,L){if(w===L){F();return}let V=k.charCodeAt(w);if(Ts(k,w,V)){let j=k.charCodeAt(w+5)===cl?w+6:w+5,U=k.slice(j,L);d=m===0?U:`${d}\

${U}`,m++;return}if(Cs(k,w,V)){v=k.slice(k.charCodeAt(w+6)===cl?w+7:w+6,L)||void 0;return}if(V===105&&k.charCodeAt(w+1)===100&&k.charCodeAt(w+2)===58){let j=k.slice(
k.charCodeAt(w+3)===cl?w+4:w+3,L);j.includes("\0")||(h=j);return}if(V===58){if(i){let j=k.slice(w,L);i(j.slice(k.charCodeAt(w+1)===cl?2:1))}return}let I=k.slice(
w,L),W=I.indexOf(":");if(W===-1){S(I,"",I);return}let M=I.slice(0,W),Y=I.charCodeAt(W+1)===cl?2:1,z=I.slice(W+Y);S(M,z,I)}function S(k,w,L){switch(k){case"event":
v=w||void 0;break;case"data":d=m===0?w:`${d}
${w}`,m++;break;case"id":w.includes("\0")||(h=w);break;case"retry":/^\d+$/.test(w)?n(parseInt(w,10)):l(new rn(`Invalid \`retry\` value: "${w}"`,{type:"invalid-r\
etry",value:w,line:L}));break;default:l(new rn(`Unknown field "${k.length>20?`${k.slice(0,20)}\u2026`:k}"`,{type:"unknown-field",field:k,value:w,line:L}));break}}
function F(){m>0&&t({id:h,event:v,data:d}),h=void 0,d="",m=0,v=void 0}function b(k={}){if(k.consume&&u.length>0){let w=u.join("");D(w,0,w.length)}_=!0,h=void 0,
d="",m=0,v=void 0,u.length=0,a=0,g=!1}return{feed:A,reset:b}}function Ts(e,t,l){return l===100&&e.charCodeAt(t+1)===97&&e.charCodeAt(t+2)===116&&e.charCodeAt(t+
3)===97&&e.charCodeAt(t+4)===58}function Cs(e,t,l){return l===101&&e.charCodeAt(t+1)===118&&e.charCodeAt(t+2)===101&&e.charCodeAt(t+3)===110&&e.charCodeAt(t+4)===
116&&e.charCodeAt(t+5)===58}export{yn as Component,El as Fragment,yc as cloneElement,xc as createContext,vc as createElement,gc as createParser,bc as createPortal,wc as createRef,Ie as default,
vc as h,Sc as hydrate,ou as isValidElement,Qi as jsx,Qi as jsxs,ie as options,_u as render,su as toChildArray,Pc as useCallback,Ec as useContext,Dc as useDebugValue,
Tc as useEffect,Lc as useErrorBoundary,Fc as useId,Mc as useImperativeHandle,mu as useLayoutEffect,qi as useMemo,du as useReducer,Cc as useRef,hu as useState};
