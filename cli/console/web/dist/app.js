var A={kind:"disconnected",message:"The console's server does not answer."},he;function ge(){return he??=ft().then(e=>(e instanceof X||(he=void 0),e))}async function ft(){
let e=localStorage.getItem("token");try{let t={authorization:`Bearer ${e}`},n=await fetch("/api/socket",{method:"POST",headers:t,signal:AbortSignal.timeout(1e4)});
if(!n.ok)return await n.json();let r=new WebSocket(`ws://${location.host}/api/socket`,["qute",`token.${e}`]),s=setTimeout(()=>r.close(),1e4);return await new Promise(
i=>r.onopen=r.onclose=i),clearTimeout(s),r.readyState===WebSocket.OPEN?new X(r):A}catch{return A}}var X=class{constructor(t){this.wire=t;t.onmessage=({data:n})=>this.
receive(JSON.parse(n)),t.onclose=()=>this.close(),this.expectMessage()}wire;calls=new Map;lastId=0;silence;call(t,n,r,s){return new Promise(i=>{let a=++this.lastId,
l=JSON.stringify({id:a,verb:t,body:n});if(r.aborted||this.wire.readyState!==WebSocket.OPEN)return i({failure:A});if(new TextEncoder().encode(l).length>8388608)return i(
{failure:{kind:"other",message:"The request is larger than 8 MiB, and was not sent."}});let d=f=>{this.calls.delete(a),r.removeEventListener("abort",u),i(f)},u=()=>{
this.wire.send(JSON.stringify({id:a,verb:"cancel"})),d({failure:A})};r.addEventListener("abort",u),this.calls.set(a,f=>f.end?d(f):s?.(f)),this.wire.send(l)})}receive(t){
if(t.id===0&&this.calls.size===0)return this.close();this.expectMessage(),t.end||this.wire.send(JSON.stringify({id:t.id,verb:"next"})),this.calls.get(t.id)?.(t)}expectMessage(){
clearTimeout(this.silence),this.silence=setTimeout(()=>this.close(),25e3)}close(){he=void 0,clearTimeout(this.silence),this.wire.onmessage=this.wire.onclose=null,
this.wire.close();for(let t of this.calls.values())t({failure:A,end:!0})}};var ht=12e4;function be(e="#/"){let t=/^#token=(\w+)$/.exec(location.hash)?.[1];return t===void 0?!1:(localStorage.setItem("token",t),history.replaceState(null,
"",e),!0)}async function Fe(e,t,n,r){if(r.aborted)return!1;let s=({data:l,failure:d})=>{d?n.failure(d):l!==void 0&&n.data(l)},i=await ge(),a=i instanceof X?await i.
call("watch",{view:e,...t},r,s):{failure:i};return r.aborted||s(a),a.failure!==A}async function De(e,t){let n=u=>({failure:{...u,hint:"Nothing was changed."}}),
[r,s]=[AbortSignal.timeout(1e4),Date.now()+1e4],i=await ge();if(!(i instanceof X))return n(i);if((await i.call("ping",{},r)).failure||Date.now()>s)return n(A);let a={
change:e,...t},{data:l,failure:d}=await i.call("change",a,AbortSignal.timeout(ht));return d===A?{failure:{...d,hint:"The change may have been made, or still go \
on."}}:d?{failure:d}:{done:l}}var L=[],ve=new Map;function Ae(e){let t=new Map,n=(r,s)=>{let i=ve.get(r)??L.map(()=>null);i.push(s)>90&&i.shift(),t.set(r,i)};n("in cluster",e.in_per_s),n("ou\
t cluster",e.out_per_s);for(let r of e.topics)n(`in topic ${r.name}`,r.in_per_s),n(`out topic ${r.name}`,r.out_per_s);for(let r of e.groups)n(`lag group ${r.name}`,
r.lag);L.push(Date.now()/1e3)>90&&L.shift(),ve=t}function _(e){return ve.get(e)??L.map(()=>null)}function ae(e){let[t,n]=[_(`lag group ${e}`),L.at(-1)??0],r=L.flatMap(
(a,l)=>{let d=t[l];return d!=null&&n-a<=30?[{at:a,lag:d}]:[]}),s=r.at(-1);if(s?.lag===0)return 0;if(!s||r.length<2)return null;let i=r.reduce((a,l)=>l.lag>a.lag?
l:a);return i.lag>s.lag?1e3*s.lag*(s.at-i.at)/(i.lag-s.lag):1/0}var J,Ie=[];function ye(e){try{return e()}catch(t){reportError(t)}}var le=class{constructor(t){this.onChange=t}onChange;cells=[];cleanups=new Map;hasChanged=!1;run(t){
this.hasChanged=!1,J={state:this,hooksCalled:0};let n=ye(t);return J=void 0,n}dispose(){this.onChange=void 0;for(let t of this.cleanups.values())t&&ye(t)}};function Be(){
Ie.splice(0).forEach(ye)}function we(e){if(!J)throw new Error("a hook was called outside of a component");return[J.state.cells[J.hooksCalled++]??={current:e},J.
state]}function F(e){return we(e)[0]}function p(e){let[t,n]=we(e),r=s=>{let i=t.current;t.current=typeof s=="function"?s(i):s,!Object.is(i,t.current)&&(n.hasChanged=
!0,n.onChange?.())};return[t.current,r]}function te(e,t){let n=F(null);return n.current?.inputs.every((r,s)=>Object.is(r,t[s]))||(n.current={value:e(),inputs:t}),
n.current.value}function $(e,t){let[n,{cleanups:r}]=we(null),s=()=>{let i=r.get(n);r.delete(n),i?.(),r.set(n,e())};te(()=>Ie.push(s),t)}var gt="http://www.w3.org/2000/svg",bt=["input","select","textarea"];function We(e,t){return document.createElementNS(e==="svg"?gt:t.namespaceURI,e)}function Ge(e,t,n){
for(let r in{...t,...n}){let s=n[r];(r==="value"||r==="checked")&&bt.includes(e.localName)?Reflect.get(e,r)!==s&&Reflect.set(e,r,s??""):r!=="children"&&s!==t[r]&&
(r==="ref"?Object.assign(s??{},{current:e}):r.startsWith("on")?Reflect.set(e,r.toLowerCase(),s):vt(e,r.replace("tabIndex","tabindex"),s))}}function vt(e,t,n){let r=t.
startsWith("aria-")||t==="spellcheck";n==null?e.removeAttribute(t):typeof n=="boolean"&&!r?e.toggleAttribute(t,n):e.setAttribute(t,String(n))}function He(e,t){for(let n in t)
n.startsWith("on")&&Reflect.set(e,n.toLowerCase(),null)}function Ue(e,t){let n=e.firstChild;for(let r of t)r===n||r.contains(document.activeElement)?n=r.nextSibling:
e.insertBefore(r,n)}var G=class{constructor(t,n,r){this.type=t;this.props=n;this.key=r}type;props;key},o=(e,t,n)=>new G(e,t,n),c=o,m=({children:e})=>e;var je="#text";function yt(e){return e instanceof G?e:Array.isArray(e)?new G(m,{children:e}):e==null||typeof e=="boolean"?void 0:new G(je,{text:String(e)})}var Se=class e{constructor(t,n){
this.markParent=t;this.node=n}markParent;node;vnode;state;output;children=new Map;isMarked=!1;mark=()=>{this.isMarked||(this.isMarked=!0,this.markParent())};update(t,n){
let[r,{type:s,props:i}]=[this.vnode,t];if(!(t===r&&!this.isMarked))if([this.vnode,this.isMarked]=[t,!1],typeof s=="function")this.state??=new le(this.mark),(t!==
r||this.state.hasChanged)&&(this.output=this.state.run(()=>s(i))),this.updateChildren(this.output,n);else if(s===je)i.text!==r?.props.text&&((this.node??=new Text).
nodeValue=i.text);else{let a=this.node??=We(s,n);this.updateChildren(i.children,a),Ue(a,this.childNodes()),Ge(a,r?.props??{},i)}}updateChildren(t,n){let r=this.
children;this.children=new Map,(Array.isArray(t)?t:[t]).forEach((s,i)=>{let a=yt(s);if(!a)return;let l=a.key===void 0||this.children.has(`${a.key}`)?i:`${a.key}`,
d=r.get(l);d?.vnode?.type===a.type?r.delete(l):d=new e(this.mark),this.children.set(l,d),d.update(a,n)});for(let s of r.values()){s.dispose();for(let i of s.node?
[s.node]:s.childNodes())i.remove()}}childNodes(){return[...this.children.values()].flatMap(t=>t.node??t.childNodes())}dispose(){this.state?.dispose(),this.node&&
this.vnode&&He(this.node,this.vnode.props);for(let t of this.children.values())t.dispose()}};function ke(e,t){let n=new Se(()=>queueMicrotask(r),t),r=()=>{n.update(
new G(t.localName,{children:e}),t),Be()};r()}var wt=1e3;function St(){let[e,t]=p(!document.hidden);return $(()=>{let n=()=>t(!document.hidden);return document.addEventListener("visibilitychange",n),()=>document.
removeEventListener("visibilitychange",n)},[]),e}function E(e,t,{once:n=!1,each:r}={}){let s=JSON.stringify(t),[i,a]=p({}),[l,d]=p(0),u=St()||n,f=F(r);f.current=
r,$(()=>{if(t===null||!u)return;let y=new AbortController,k=T=>a(b=>({...b.key===s&&b,...T,key:s})),N={data(T){f.current?.(T),a({key:s,data:T})},failure:T=>k({failure:T})};
return(async()=>{for(;!await Fe(e,t,N,y.signal)&&!n&&!y.signal.aborted;)await new Promise(T=>setTimeout(T,wt));y.signal.aborted||k({hasEnded:!0})})(),()=>y.abort()},
[e,s,l,u]);let v=()=>{a({}),d(y=>y+1)};return{...i.key===s&&i,retry:v}}function H(e,t){let[n,r]=p({isBusy:!1}),s=F(!1);return{...n,run:a=>{s.current||(s.current=
!0,r({isBusy:!0}),De(e,a).then(l=>{s.current=!1,r({isBusy:!1,failure:"failure"in l?l.failure:void 0}),"done"in l&&t(l.done)}))}}}var kt=new Intl.NumberFormat("en",{maximumFractionDigits:0});function h(e){return e==null?"\u2013":kt.format(e||0)}function P(e,t){return`${h(e)} ${t}${e===1?"":
"s"}`}function D(e){return e==null?"\u2013":`${e>0&&e<10?e.toFixed(1):h(e)}/s`}function I(e){if(e==null)return"\u2013";let t=Math.min(4,Math.floor(Math.log2(Math.
max(e,1))/10));return`${(e/1024**t).toFixed(t&&1)} ${["B","KiB","MiB","GiB","TiB"][t]}`}function z(e){if(e==null)return"\u2013";let t=Math.round(e/1e3);return t<
100?`${t} s`:t<6e3?`${Math.round(t/60)} min`:t<172800?`${(t/3600).toFixed(1)} h`:`${h(t/86400)} days`}function oe(e){let t=new Date(e);return Number.isNaN(t.getTime())?
String(e):t.toISOString()}function Te(e){return typeof e=="string"?new TextEncoder().encode(e):Uint8Array.from(atob(e.base64),t=>t.charCodeAt(0))}function Ne(e){
return Array.from(e,t=>t.toString(16).padStart(2,"0")).join(" ")}var Tt=new Intl.NumberFormat("en",{notation:"compact",maximumSignificantDigits:3}),[Nt,Xe,Q,ce,Ct,xt]=[170,12,144,48,30,90],Et=[1,2,5,10,15,30,60,120,300,900,3600,
21600],Pt=20,Vt=30;function ne({values:e}){let t=e.slice(-Vt).filter(s=>s!==null),n=Math.max(1,...t),r=t.map((s,i)=>`${90*i/(t.length-1||1)},${19-18*s/n}`);return o(
"svg",{class:"spark",viewBox:"0 0 90 20","aria-hidden":"true",children:o("polyline",{points:r.join(" ")})})}var Rt=new Intl.DateTimeFormat("en-GB",{timeStyle:"m\
edium"}),qe=e=>Rt.format(1e3*e);function Ke(e,t,n){let r=Math.ceil(e/n);return Array.from({length:Math.floor(t/n)-r+1},(s,i)=>(r+i)*n)}function _t(e){let t=10**
Math.floor(Math.log10(e));return t*([1,2,5].find(n=>n*t>=e)??10)}function $t({points:e,marked:t}){let[n,r]=["",""];e.forEach((i,a)=>{if(!i)return;let[l,d,u]=[i.
join(),!e[a-1],!e[a+1]];n+=d?`M${l}h0`:`L${l}`,r+=`${d?`M${i[0]},${Q}`:""}L${l}${u?`V${Q}`:""}`});let s=e[t];return c(m,{children:[o("path",{class:"area",d:r}),
o("path",{class:"line",d:n}),s&&o("circle",{cx:s[0],cy:s[1],r:4})]})}function Y({title:e,lines:t}){let n=F(null),[r,s]=p(0),[i,a]=p(),[l,d]=p({});$(()=>{let g=new ResizeObserver(
([W])=>s(W?.contentRect.width??0));return n.current&&g.observe(n.current),()=>g.disconnect()},[]);let[u,f]=[Object.entries(t),Math.max(1,r-ce-Ct)],v=Math.max(0,
...L),y=Math.min(v-Pt,...L),k=1.1*Math.max(1,...u.flatMap(([g,W])=>l[g]?[]:W.map(Number))),N=g=>ce+f*(g-y)/(v-y),T=g=>Q-(Q-Xe)*g/k,b=(v-y)*xt/f,O=Ke(y,v,Et.find(
g=>g>=b)??b),C=Ke(0,k,_t(k/5)),V=g=>`M${N(g)},${Xe}V${Q}`,$e=i===void 0?[]:L.map(g=>Math.abs(N(g)-i)),ie=$e.indexOf(Math.min(...$e)),Me=L.at(ie)??v;return c("fi\
gure",{ref:n,class:"card graph",children:[o("figcaption",{children:e}),c("svg",{role:"img","aria-label":e,height:Nt,onPointerMove:g=>a(g.clientX-g.currentTarget.
getBoundingClientRect().left),onPointerLeave:()=>a(void 0),children:[o("path",{class:"grid",d:[...O.map(V),...C.map(g=>`M${ce},${T(g)}h${f}`)].join("")}),O.map(
g=>o("text",{class:"time",x:N(g),y:Q+18,children:qe(g)})),C.map(g=>o("text",{class:"value",x:ce-8,y:T(g)+4,children:Tt.format(g)})),ie>=0&&o("path",{class:"curs\
or",d:V(Me)}),u.map(([g,W],fe)=>o("g",{class:`series-${fe}`,children:!l[g]&&o($t,{points:L.map((mt,Oe)=>W[Oe]==null?null:[N(mt),T(W[Oe])]),marked:ie})}))]}),c("\
div",{class:"bar legend",children:[o("span",{class:"faint",children:qe(Me)}),u.map(([g,W],fe)=>c("button",{class:`series-${fe}`,"aria-pressed":!l[g],onClick:()=>d(
{...l,[g]:!l[g]}),children:[g,": ",h(W.at(ie))]}))]})]})}var Mt={denied:"Denied",not_found:"Not found",other:"Failed",disconnected:"Disconnected",token:"No valid token"};function ue({children:e}){return o("p",{class:"\
empty",children:o(Z,{text:e})})}function Z({text:e}){return o("bdi",{children:e.split(/`([^`]+)`/).map((t,n)=>n%2?o("code",{children:t}):t)})}function re({failure:e,
children:t}){return e?c("div",{class:"alert",role:"alert",children:[o("strong",{children:Mt[e.kind]})," ",o(Z,{text:e.message}),e.hint&&o("div",{class:"faint",children:o(
Z,{text:e.hint})}),t]}):null}function R({watched:{data:e,failure:t,hasEnded:n,retry:r},isFrame:s,children:i}){let a=t?.kind==="disconnected"&&!s&&!n,l=t&&n?void 0:
e;return c(m,{children:[o(re,{failure:a?void 0:t,children:n?o("button",{onClick:r,children:"Try again"}):c("div",{class:"faint",children:["Trying again.",l&&" W\
hat is shown is out of date."]})}),l!==void 0&&o("div",{class:t&&!a?"stale":void 0,children:i(l)}),l===void 0&&!t&&o("p",{class:"empty",role:"status",children:"\
Loading\u2026"})]})}var Ot={alive:"ok",stable:"ok",ok:"ok",live:"ok",paused:"warn",waiting:"warn",suspect:"warn",draining:"warn",rebalancing:"warn",warn:"warn",
dead:"fail",fail:"fail"};function B({state:e}){return o("span",{class:`badge ${Ot[e]??""}`,children:e})}function U({of:e}){return o("dl",{class:"figures",children:Object.
entries(e).map(([t,n])=>c("div",{children:[o("dt",{children:t}),o("dd",{children:n})]}))})}var de=100,Lt=new Intl.Collator("en",{numeric:!0});function w(e,t,n=h){return{title:e,cell:r=>n(t(r)),sort:t,class:"number"}}function Ft(e,t){return typeof e=="\
string"&&typeof t=="string"?Lt.compare(e,t):Number(e??-1)-Number(t??-1)}function x({name:e,rows:t,columns:n,id:r,empty:s}){let[i,a]=p({title:"",sign:1}),[l,d]=p(
0);if(t.length===0)return o(ue,{children:s});let u=n.find(b=>b.title===i.title)?.sort,f=u?t.toSorted((b,O)=>i.sign*Ft(u(b),u(O))):t,v=Math.min(l,Math.floor((t.length-
1)/de)),[y,k]=[v*de,Math.min((v+1)*de,t.length)],N=({title:b,class:O})=>{a({title:b,sign:b===i.title?-i.sign:O==="number"?-1:1}),d(0)},T=i.sign>0?"ascending":"d\
escending";return c("div",{class:"table",children:[c("table",{"aria-label":e,children:[o("thead",{children:o("tr",{children:n.map(b=>o("th",{class:b.class,"aria\
-sort":b.title===i.title?T:void 0,children:b.sort?o("button",{onClick:()=>N(b),children:b.title}):b.title}))})}),o("tbody",{children:f.slice(y,k).map(b=>o("tr",
{children:n.map(O=>o("td",{class:O.class,children:O.cell(b)}))},r(b)))})]}),t.length>de&&c("div",{class:"bar pages",children:[c("span",{class:"faint",children:[
h(y+1)," to ",h(k)," of ",h(t.length)]}),o("button",{disabled:v===0,onClick:()=>d(v-1),children:"Previous"}),o("button",{disabled:k===t.length,onClick:()=>d(v+1),
children:"Next"})]})]})}function Dt({broker:e,disk:t}){return c("article",{class:`card broker ${e.state}`,"aria-label":e.name,children:[c("div",{class:"bar",children:[o("h4",{class:"gr\
ow",children:e.name}),e.controller&&o("span",{class:"badge",children:"controller"}),o(B,{state:e.state})]}),o("div",{class:"faint mono",children:e.address}),c("\
div",{children:["leads ",h(e.leads)," of ",P(e.replicas,"replica")]}),t&&o("progress",{"aria-label":"Disk in use",value:t.total_bytes-t.available_bytes,max:t.total_bytes}),
o("div",{class:"faint",children:t?`${I(t.available_bytes)} free of ${I(t.total_bytes)}`:"disk unknown"})]})}function Je({checks:e}){return o("ul",{class:"checks",
children:e.map(t=>c("li",{children:[o(B,{state:t.status}),c("div",{children:[o("strong",{children:t.check})," ",t.subject,": ",o(Z,{text:t.message}),t.advice&&c(
"div",{class:"faint",children:["What to do: ",o(Z,{text:t.advice})]})]})]}))})}function At({checks:e}){let t=n=>e.filter(r=>r.status===n);return c("section",{"a\
ria-label":"Findings",class:"card",children:[o(Je,{checks:[...t("fail"),...t("warn")]}),c("details",{children:[c("summary",{children:[h(t("ok").length)," of ",P(
e.length,"check")," are ok"]}),o(Je,{checks:t("ok")})]})]})}function ze({partition:e}){return Number(e.startsWith("__"))}function It({partition:{led:e,behind:t,
copies:n}}){return c(m,{children:[!e&&o("div",{children:"has no leader"}),t.length>0&&c("div",{children:["not in-sync: ",t.join(", ")]}),n.map(r=>c("div",{class:"\
bar",children:[o("progress",{"aria-label":`Copy to ${r.broker}`,value:r.copied_bytes,max:r.total_bytes||1}),I(r.copied_bytes)," of ",I(r.total_bytes)," copied t\
o ",r.broker]}))]})}function Qe({overview:e}){let t=E("cluster",{}),n=e.brokers.toSorted((i,a)=>i.name.localeCompare(a.name,"en",{numeric:!0})),r=[...new Set(n.
map(i=>i.rack))].sort(),s=n.filter(i=>i.state!=="dead"&&i.state!=="suspect");return c(m,{children:[o("h1",{children:"Cluster"}),o(U,{of:{"Brokers alive":n.length>
0?`${s.length} of ${n.length}`:h(null),Topics:h(e.topics.length),Groups:h(e.groups.length||(e.trouble.length>0?null:0)),Written:D(e.in_per_s),Committed:D(e.out_per_s)}}),
o("h2",{children:"Brokers"}),o("div",{class:"racks",children:r.map(i=>c("section",{"aria-label":`Rack ${i}`,children:[r.some(Boolean)&&o("h3",{children:i?`Rack ${i}`:
"No rack"}),o("div",{class:"brokers",children:n.filter(a=>a.rack===i).map(a=>o(Dt,{broker:a,disk:t.data?.disks[a.id]},a.id))})]}))}),o(R,{watched:t,children:({checks:i,
unsettled:a})=>c(m,{children:[o("h2",{children:"Findings"}),o(At,{checks:i}),o("h2",{children:"Moves and replicas"}),o(x,{name:"Moves and replicas",rows:a.toSorted(
(l,d)=>d.copies.length-l.copies.length||ze(l)-ze(d)),id:l=>l.partition,empty:"No replica is reported as moving or behind.",columns:[{title:"Partition",cell:l=>l.
partition,sort:l=>l.partition},{title:"State",cell:l=>o(It,{partition:l})}]})]})}),o("h2",{children:"Traffic"}),o(Y,{title:"Records a second",lines:{written:_("\
in cluster"),committed:_("out cluster")}})]})}function Ce(){let[e="",t]=location.hash.replace(/^#\/?/,"").split("?");try{return{path:e.split("/").map(decodeURIComponent),query:new URLSearchParams(t)}}catch{
return{path:[e],query:new URLSearchParams}}}function S(e,t={}){let n=new URLSearchParams(Object.entries(t).filter(([,r])=>r)).toString();return`#/${e.map(encodeURIComponent).
join("/")}${n&&`?${n}`}`}function ee(e){return S(["topics",e.topic,"records",e.partition,e.offset])}function q({title:e,action:t,isReady:n=!0,isDangerous:r,changing:s,onSubmit:i,onClose:a,children:l}){let d=F(null);return $(()=>{let f=d.current;return f?.showModal(),
()=>f?.close()},[]),o("dialog",{ref:d,onClose:()=>s?.isBusy?d.current?.showModal():a(),"aria-label":e,children:c("form",{onSubmit:f=>{f.preventDefault(),i()},children:[
o("h2",{children:e}),l,o(re,{failure:s?.failure}),c("div",{class:"bar end",children:[o("button",{type:"button",disabled:s?.isBusy,onClick:a,children:"Cancel"}),
o("button",{class:r?"danger":"primary",disabled:!n||s?.isBusy,children:s?.isBusy?"Working\u2026":t})]})]})})}function j({label:e,children:t}){let[n,r]=p(!1);return c(
m,{children:[o("button",{onClick:()=>r(!0),children:e}),n&&t(()=>r(!1))]})}function M({label:e,onInput:t,rows:n,...r}){return c("label",{children:[o("span",{children:e}),
o(n?"textarea":"input",{...r,rows:n,autocomplete:"off",spellcheck:!1,onInput:a=>t(a.currentTarget.value)})]})}function xe({name:e,...t}){return o(M,{label:c(m,{
children:["Type ",o("code",{children:e})," to confirm"]}),...t})}function pe({kind:e,name:t,onClose:n}){let[r,s]=p(""),i=H(`delete_${e}`,()=>location.assign(S([
`${e}s`])));return c(q,{title:`Delete ${e}`,action:"Delete",isDangerous:!0,isReady:r===t,changing:i,onSubmit:()=>i.run(e==="topic"?{topic:t,confirm:r}:{group:t,
confirm:r}),onClose:n,children:[c("p",{children:[e==="topic"?"All its records are deleted.":"Its committed offsets are deleted."," This cannot be undone."]}),o(
xe,{name:t,value:r,onInput:s})]})}var Bt=10;function me({title:e,rows:t,trouble:n,children:r}){let[s,i]=p(""),a=`Search ${e.toLowerCase()}`;return c(m,{children:[c("div",{class:"bar title",children:[
o("h1",{class:"grow",children:e}),o("input",{type:"search","aria-label":a,placeholder:"Search",value:s,onInput:l=>i(l.currentTarget.value)})]}),n.length>0&&c("d\
etails",{class:"note",children:[c("summary",{children:["Figures may be missing: ",P(n.length,"problem")]}),n.slice(0,Bt).map(l=>o("div",{children:l}))]}),r(t.filter(
l=>l.name.toLowerCase().includes(s.trim().toLowerCase())))]})}function Ee(e){return e===1/0?"not falling":e===0?"caught up":z(e)}var Wt=[{title:"Group",sort:e=>e.name,cell:e=>c(m,{children:[o("a",{href:S(["groups",e.name]),
children:e.name})," ",e.is_queue&&o("span",{class:"badge",children:"queue"})]})},{title:"State",sort:e=>e.state,cell:e=>o(B,{state:e.state})},w("Members",e=>e.members),
w("Lag",e=>e.lag),{title:"",class:"tight",cell:e=>o(ne,{values:_(`lag group ${e.name}`)})},w("Lag in time",e=>e.lag_ms,z),w("Gone in",e=>ae(e.name),Ee)];function Pe({
rows:e,empty:t}){return o(x,{name:"Groups",rows:e,columns:Wt,id:n=>n.name,empty:t})}function Ye({overview:{groups:e,trouble:t}}){let n=e.length>0?"No group matc\
hes.":"There is no group or queue that you may see.";return o(me,{title:"Groups and queues",rows:e,trouble:t,children:r=>o(Pe,{rows:r,empty:n})})}function Gt({from:e,to:t,clamped:n}){let r=e===null||t===null?null:t-e,s=r===null?"":r>0?`skips ${h(r)}`:r<0?`repeats ${h(-r)}`:"same offset";return n?`${s} (ne\
arest offset)`:s}function Ze({group:e,topics:t,isQueue:n,onClose:r}){let[s,i]=p({to:"start",topic:""}),[a,l]=p(!1),[d,u]=p(""),[f,v]=p(!1),y=E("reset_plan",a?{group:e,
to:s.to.trim(),topic:s.topic||null}:null,{once:!0}),k=H("reset",r),N=y.data?.moves,T=N?.some(C=>C.member!==null)??!1,b=C=>{i({...s,...C}),l(!1),u(""),v(!1),y.retry()};
return $(()=>k.failure&&b({}),[k.failure]),c(q,{title:"Reset offsets",action:N?"Reset":"Show the plan",isDangerous:!!N,isReady:!N||d===e&&(f||!T),changing:k,onSubmit:()=>{
if(!N)return l(!0);k.run({group:e,moves:N.filter(C=>C.topic!==null),force:f&&T,confirm:d})},onClose:r,children:[o(M,{label:"To: start, end, an offset, +N, -N, @\
-1h or @2026-01-31",value:s.to,onInput:C=>b({to:C})}),c("label",{children:[o("span",{children:"Topic"}),c("select",{value:s.topic,onChange:C=>b({topic:C.currentTarget.
value}),children:[o("option",{value:"",children:"all that it reads"}),t.map(C=>o("option",{value:C,children:C}))]})]}),a&&o(R,{watched:y,children:({moves:C})=>o(
x,{name:"Plan",rows:C,id:V=>`${V.topic}/${V.partition}`,empty:"There is nothing to reset.",columns:[{title:"Partition",cell:V=>`${V.topic}/${V.partition}`},w("F\
rom",V=>V.from),w("To",V=>V.to),{title:"Effect",cell:V=>n?"repeats all from there on, also finished ones":Gt(V)}]})}),T&&c("label",{class:"check",children:[o("i\
nput",{type:"checkbox",checked:f,onChange:C=>v(C.currentTarget.checked)}),"Members are running: restart them at the new offsets"]}),N&&o(xe,{name:e,value:d,onInput:u})]})}var et=e=>o("code",{children:e?.slice(0,8)});function Ht({group:e}){return o(x,{name:"Members",rows:e.members,id:t=>t.id,empty:"No member is running.",columns:[
{title:"Member",cell:t=>et(t.id)},{title:"Client",sort:t=>t.client,cell:t=>o("bdi",{children:t.client})},{title:"Instance",sort:t=>t.instance,cell:t=>o("bdi",{children:t.
instance})},{title:"Holds",cell:t=>t.held===void 0?t.claims.join(", ")||"nothing":P(t.held,"record")}]})}function Ut({group:e}){let t=n=>`${n.topic??n.topic_id}\
/${n.partition}`;return o(x,{name:"Partitions",rows:e.partitions,id:n=>`${n.topic_id}/${n.partition}`,empty:"The group has no partitions.",columns:[{title:"Part\
ition",sort:t,cell:n=>{let r={partition:`${n.partition}`,from:`${n.committed??"start"}`};return n.topic?o("a",{href:S(["topics",n.topic,"records"],r),children:t(
n)}):`${t(n)} (deleted)`}},w("Committed",n=>n.committed),w("End",n=>n.high_watermark),w("Lag",n=>n.lag),w("Lag in time",n=>n.lag_ms,z),{title:e.queue?"Watched b\
y":"Member",cell:n=>et(n.member)}]})}function jt({topics:e}){let t=e.filter(s=>/dead|dl[qt]|fail/i.test(s)),[n,r]=p(t[0]??e[0]??"");return c("div",{class:"bar",
children:[o("select",{"aria-label":"Topic of dead letters",value:n,onChange:s=>r(s.currentTarget.value),children:[...new Set([...t,...e])].map(s=>o("option",{value:s,
children:s}))}),o("a",{class:"button",href:S(["topics",n,"dead-letters"]),children:"Show dead letters"})]})}function tt({name:e,overview:t}){let n=E("group",{group:e}),
r=t.groups.find(d=>d.name===e),{state:s,queue:i,partitions:a=[]}=n.data??{},l=[...new Set(a.flatMap(d=>d.topic??[]))];return c(m,{children:[c("div",{class:"bar \
title",children:[o("h1",{children:e}),i&&o("span",{class:"badge",children:"queue"}),s&&o(B,{state:s}),o("span",{class:"grow"}),!t.read_only&&s&&c(m,{children:[o(
j,{label:"Reset offsets",children:d=>o(Ze,{group:e,topics:l,isQueue:!!i,onClose:d})}),o(j,{label:"Delete group",children:d=>o(pe,{kind:"group",name:e,onClose:d})})]})]}),
o(R,{watched:n,children:d=>c(m,{children:[o(U,{of:{Lag:h(r?.lag),"Lag in time":z(r?.lag_ms),"Gone in":Ee(ae(e)),Committed:D(r?.out_per_s),...i&&{Held:h(i.held),
Delayed:h(i.delayed),Suspects:h(i.suspects)}}}),o(Y,{title:"Lag in records",lines:{lag:_(`lag group ${e}`)}}),o("h2",{children:"Members"}),o(Ht,{group:d}),o("h2",
{children:"Partitions"}),o(Ut,{group:d}),o("h2",{children:"Dead letters"}),o(jt,{topics:t.topics.map(u=>u.name)})]})})]})}function Ve({causes:e}){return P(e.reduce((t,n)=>t+n.records,0),"dead letter")}function Xt({topic:e,plan:t,onDone:n,onClose:r}){let[s,i]=p(""),a=H("redrive",n);
return c(q,{title:"Redrive",action:"Redrive",changing:a,onSubmit:()=>a.run({topic:e,to:s.trim()||null}),onClose:r,children:[c("p",{children:["This writes ",Ve(t),
" back, and any that have come since. All groups of their topics see them again. It goes on if you close this tab."]}),o(M,{label:"To topic",placeholder:"where \
each came from",value:s,onInput:i})]})}function ot({topic:e,isReadOnly:t}){let n=E("dead_letters",{topic:e},{once:!0}),[r,s]=p(),i=a=>{s(a),n.retry()};return c(
m,{children:[r&&c("p",{class:"note ok",role:"status",children:["Wrote ",Ve(r)," back."]}),o(R,{watched:n,children:a=>c(m,{children:[c("div",{class:"bar status",
children:[c("span",{class:"grow faint",children:[Ve(a)," to redrive",a.skipped>0&&`, beside ${P(a.skipped,"other record")}`,"."]}),o("a",{class:"button",href:S(
["topics",e,"records"]),children:"Show the records"}),!t&&a.causes.length>0&&o(j,{label:"Redrive",children:l=>o(Xt,{topic:e,plan:a,onDone:i,onClose:l})})]}),o(x,
{name:"Dead letters",rows:a.causes,id:l=>`${l.topic} ${l.error}`,empty:"No dead letter waits in this topic.",columns:[{title:"From topic",sort:l=>l.topic,cell:l=>o(
"a",{href:S(["topics",l.topic]),children:l.topic})},w("Records",l=>l.records),{title:"Error",sort:l=>l.error,cell:l=>o("bdi",{children:l.error})}]})]})})]})}function qt(e){let t=e.indexOf("=");return t<0?{name:e,value:null}:{name:e.slice(0,t),value:e.slice(t+1)}}function nt({topic:e,onClose:t}){let[n,r]=p({key:"",value:"",
headers:"",partition:""}),s=H("produce",({partition:a,offset:l})=>{t(),l!==null&&location.assign(ee({topic:e,partition:a,offset:l}))}),i={key:n.key||null,value:n.
value,headers:n.headers.split(`
`).filter(Boolean).map(qt),partition:n.partition?Number(n.partition):null};return c(q,{title:"Produce a record",action:"Produce",changing:s,onSubmit:()=>s.run({
topic:e,record:i}),onClose:t,children:[o(M,{label:"Key",placeholder:"none",value:n.key,onInput:a=>r({...n,key:a})}),o(M,{label:"Value",rows:6,value:n.value,onInput:a=>r(
{...n,value:a})}),o(M,{label:"Headers",rows:2,placeholder:"name=value, one on each line",value:n.headers,onInput:a=>r({...n,headers:a})}),o(M,{label:"Partition",
placeholder:"a number; by its key if empty",pattern:"\\d{1,9}",value:n.partition,onInput:a=>r({...n,partition:a})})]})}var rt=200,Kt=4096;function K({bytes:e}){return e===null||e===""?o("i",{class:"faint",children:e===null?"none":"empty"}):typeof e=="string"?o("bdi",{class:"mono",
children:e}):o("span",{class:"mono binary",children:Ne(Te(e))})}var se=class{constructor(t){this.source=t}source};function Jt(e){let t=(n,r,s)=>typeof r=="numbe\
r"&&s?.source?new se(s.source):r;try{return/^\s*[[{]/.test(e)?JSON.parse(e,t):void 0}catch{return}}function st({name:e,value:t,depth:n}){let r=typeof t!="object"||
t===null||t instanceof se,s=r?[]:Object.entries(t),[i,a]=p(n===0||n<3&&s.length<=12),[l,d]=p(rt),u=e!==void 0&&c("bdi",{class:"name",children:[e,": "]});return r?
c("div",{children:[u,o("bdi",{class:typeof t=="string"?"string":"literal",children:t instanceof se?t.source:JSON.stringify(t)})]}):c("details",{open:i,onToggle:f=>a(
f.currentTarget.open),children:[c("summary",{children:[u,o("span",{class:"faint",children:Array.isArray(t)?`[${h(s.length)}]`:`{${h(s.length)}}`})]}),i&&s.slice(
0,l).map(([f,v])=>o(st,{name:f,value:v,depth:n+1})),s.length>l&&o("button",{onClick:()=>d(l+rt),children:"Show more"})]})}function zt({bytes:e}){let[t,n]=p(Kt),
r=[];for(let s=0;s<Math.min(t,e.length);s+=16){let i=e.subarray(s,s+16),a=String.fromCharCode(...i).replace(/[^ -~]/g,".");r.push(`${s.toString(16).padStart(6,"\
0")}  ${Ne(i).padEnd(47)}  ${a}`)}return c(m,{children:[o("pre",{children:r.join(`
`)}),e.length>t&&o("button",{onClick:()=>n(4*t),children:"Show more"})]})}function Re({title:e,bytes:t}){let n=te(()=>typeof t=="string"?Jt(t):void 0,[t]),r=te(
()=>Te(t??""),[t]),s=[...n?["Tree"]:[],...typeof t=="string"?["Text"]:[],"Hex"],[i,a]=p(s[0]);return c("section",{"aria-label":e,children:[c("div",{class:"bar",
children:[o("h2",{children:e}),o("span",{class:"faint grow",children:r.length>0&&I(r.length)}),r.length>0&&s.map(l=>o("button",{"aria-pressed":l===i,onClick:()=>a(
l),children:l}))]}),o("div",{class:"card mono bytes",children:r.length===0?o(K,{bytes:t}):i==="Tree"?o(st,{value:n,depth:0}):i==="Text"&&typeof t=="string"?o("p\
re",{children:t}):o(zt,{bytes:r})})]})}function it(e){let t=E("record",e,{once:!0}),n=S(["topics",e.topic,"records"],{partition:`${e.partition}`,from:`${e.offset}`});return o(R,{watched:t,children:({
key:r,value:s,headers:i,dead_letter:a,timestamp_ms:l,broker_time_ms:d})=>c(m,{children:[o(U,{of:{Partition:e.partition,Offset:o("a",{href:n,children:e.offset}),
Stored:o("small",{children:oe(d)}),"Producer's timestamp":o("small",{children:oe(l)})}}),a&&c("p",{class:"note",children:["Dead letter of"," ",c("a",{href:ee(a),
children:[a.topic," ",a.partition," / ",a.offset]})," ","after ",P(a.attempts,"attempt"),": ",o("bdi",{children:a.error})]}),o(Re,{title:"Key",bytes:r}),o(Re,{title:"\
Value",bytes:s}),o("h2",{children:"Headers"}),o(x,{name:"Headers",rows:[...i.entries()],id:([u])=>u,empty:"The record has no headers.",columns:[{title:"Name",cell:([
,u])=>o(K,{bytes:u.name})},{title:"Value",cell:([,u])=>o(K,{bytes:u.value})}]})]})})}var Qt=100;function lt({rows:e,empty:t}){let n=s=>`${s.partition} / ${s.offset}`,r={title:"Error",class:"wide",cell:s=>o("bdi",{children:s.dead_letter?.error})};
return o(x,{name:"Records",rows:e,id:n,empty:t,columns:[{title:"Partition / offset",class:"tight",cell:s=>o("a",{href:ee(s),children:n(s)})},{title:"Stored",class:"\
tight",cell:s=>o("span",{class:"faint",children:oe(s.broker_time_ms)})},{title:"Key",class:"tight",cell:s=>o("div",{class:"key",children:o(K,{bytes:s.key})})},{
title:"Value",class:"wide",cell:s=>o(K,{bytes:s.value})},...e.some(s=>s.dead_letter)?[r]:[],{title:"Size",class:"number",cell:s=>I(s.value_bytes)}]})}function ct({
reason:e}){return e?c("p",{class:"note",children:["Waiting: ",e]}):null}var at={rows:[],skipped:0,count:0};function Yt(e){let[t,n]=p(at),[r,s]=p(),a=E("tail",e,
{each:({records:l,skipped:d,is_first:u})=>n(f=>{let v=u?at:f,y=[...l.toReversed(),...v.rows].sort((N,T)=>T.broker_time_ms-N.broker_time_ms),k=f.count+d+(u?0:l.length);
return{rows:y.slice(0,Qt),skipped:v.skipped+d,count:k}})});return o(R,{watched:a,children:({waiting:l})=>c(m,{children:[c("div",{class:"bar status",children:[o(
B,{state:r?"paused":l||a.failure?"waiting":"live"}),c("span",{class:"grow faint",children:[r?`New since the pause: ${P(t.count-r.count,"record")}.`:"Newest firs\
t.",!r&&t.skipped>0&&` Skipped ${P(t.skipped,"record")} that came too fast to show.`]}),o("button",{onClick:()=>s(r?void 0:t),children:r?"Resume":"Pause"})]}),o(
ct,{reason:l}),o(lt,{rows:(r??t).rows,empty:"No records yet. New ones appear here."})]})})}function Zt(e){return Array.from(e.matchAll(/(\d+):(\d+)/g),([,t,n])=>[
Number(t),Number(n)])}function eo({onNext:e,...t}){let[n,r]=p(!1),[s,i]=p(),a=T=>i(b=>{let O=[...b?.records??[],...T.records];return{...T,records:O.sort((C,V)=>C.
broker_time_ms-V.broker_time_ms)}}),{failure:l,hasEnded:d}=E("scan",n?null:t,{once:!0,each:a}),{records:u=[],scanned:f=0,total:v=0,next:y}=s??{},k=!n&&!d&&!l,N=t.
search?`Found ${P(u.length,"record")} in ${h(f)} of ${h(v)}${t.next?" further ones":""}`:P(u.length,"record");return c(m,{children:[o(re,{failure:l}),(s||!l)&&c(
"div",{class:"bar status",children:[k&&o("progress",{"aria-label":"Progress",value:f,max:v||1}),o("span",{class:"grow faint",role:"status",children:n?`Cancelled\
. ${N}`:s?N:"Loading\u2026"}),k&&o("button",{onClick:()=>r(!0),children:"Cancel"}),y&&o("button",{onClick:()=>e(y),children:t.search?"Search on":"Later records"})]}),
o(ct,{reason:k?s?.waiting:null}),(u.length>0||d&&!l)&&o(lt,{rows:u,empty:t.search?"No record matches.":"There are no records from there on."})]})}function to({topic:e,
query:t,partitions:n,onRepeat:r}){let[s,i]=p({partition:"",from:"",in:"key",text:"",...Object.fromEntries(t)});return c("form",{class:"bar question",onSubmit:l=>{
l.preventDefault();let d=s.from.trim().replace(/^\d{4}-/,"@$&")||(s.text?"":"start"),u=S(["topics",e,"records"],{...s,at:"",from:d,in:s.text&&s.in});u===location.
hash?r():location.assign(u)},children:[c("label",{children:[o("span",{children:"Partition"}),c("select",{value:s.partition,onChange:l=>i({...s,partition:l.currentTarget.
value}),children:[o("option",{value:"",children:"all"}),Array.from({length:n},(l,d)=>o("option",{value:`${d}`,children:d}))]})]}),o(M,{label:"From offset or tim\
e",placeholder:"1200, -10, @-1h, @2026-01-31",value:s.from,onInput:l=>i({...s,from:l})}),c("label",{children:[o("span",{children:"Search by"}),c("select",{value:s.
in,onChange:l=>i({...s,in:l.currentTarget.value}),children:[o("option",{value:"key",children:"whole key"}),o("option",{value:"text",children:"text anywhere"})]})]}),
o(M,{label:"Search for",value:s.text,onInput:l=>i({...s,text:l})}),o("button",{class:"primary",children:"Find"}),o("a",{class:"button",href:S(["topics",e,"recor\
ds"],{partition:s.partition}),children:"Live tail"})]})}function ut({topic:e,query:t,partitions:n}){let[r,s]=p(0),[i,a,l]=[t.get("partition"),t.get("from"),t.get(
"text")],d=t.get("at"),u=y=>location.assign(S(["topics",e,"records"],{...Object.fromEntries(t),at:y.map(k=>k.join(":")).join()})),f={topic:e,partition:i?Number(
i):null},v=l?{in:t.get("in")==="text"?"text":"key",text:l}:null;return c("div",{children:[o(to,{topic:e,query:t,partitions:n,onRepeat:()=>s(r+1)}),a||v?o(eo,{...f,
from:a??"start",search:v,next:d?Zt(d):null,onNext:u},r):o(Yt,{...f})]},t.toString())}var oo={"":"Overview",records:"Records","dead-letters":"Dead letters"};function _e({log_start_offset:e,high_watermark:t}){return e===null||t===null?null:t-e}function no({
partition:e}){return c("div",{class:"bar",children:[e.leader===null&&o("span",{class:"badge fail",children:"no leader"}),e.replicas.map(t=>{let n=t.state==="dea\
d"?"dead":t.role!=="voter"?t.role:t.in_step===!1?"behind":"",r=n||(t.broker===e.leader?"leader":"");return c("span",{class:`badge ${n==="dead"?"fail":n?"warn":r&&
"ok"}`,children:[t.name||t.address||t.broker,r&&` \xB7 ${r}`]})})]})}function ro({name:e,overview:t}){let n=E("topic",{topic:e}),r=t.topics.find(s=>s.name===e);
return o(R,{watched:n,children:({partitions:s,settings:i})=>{let a=s.map(_e).filter(u=>u!==null),[l,d]=[Math.max(0,...a),a.reduce((u,f)=>u+f,0)];return c(m,{children:[
o(U,{of:{Records:h(a.length>0?d:null),Partitions:h(s.length),"Skew (largest to mean)":d>0?`${(l*a.length/d).toFixed(2)}\xD7`:h(null),Written:D(r?.in_per_s),Committed:D(
r?.out_per_s)}}),o(Y,{title:"Records a second",lines:{written:_(`in topic ${e}`),committed:_(`out topic ${e}`)}}),o("h2",{children:"Partitions"}),o(x,{name:"Par\
titions",rows:s,id:u=>u.partition,empty:"There are none.",columns:[{title:"Partition",sort:u=>u.partition,cell:u=>o("a",{href:S(["topics",e,"records"],{partition:`${u.
partition}`}),children:u.partition})},w("Start",u=>u.log_start_offset),w("End",u=>u.high_watermark),w("Records",_e),{title:"Share",cell:u=>o("progress",{"aria-l\
abel":"Share",value:_e(u)??0,max:l||1})},{title:"Replicas",cell:u=>o(no,{partition:u})}]}),o("h2",{children:"Groups"}),o(Pe,{rows:t.groups.filter(u=>u.topics.includes(
e)),empty:"No group reads this topic."}),o("h2",{children:"Settings"}),o(x,{name:"Settings",rows:i,id:u=>u.name,empty:"The topic has none of its own, and you ma\
y not see the defaults.",columns:[{title:"Setting",cell:u=>o("code",{children:u.name})},{title:"Value",cell:u=>o("code",{children:u.value})},{title:"Source",cell:u=>o(
"span",{class:u.source==="default"?"faint":"",children:u.source})}]})]})}})}function dt({name:e,route:t,overview:n}){let[,,r="",s,i]=t.path;return c(m,{children:[
c("div",{class:"bar title",children:[o("h1",{class:"grow",children:e}),!n.read_only&&n.topics.some(a=>a.name===e)&&c(m,{children:[o(j,{label:"Produce a record",
children:a=>o(nt,{topic:e,onClose:a})}),o(j,{label:"Delete topic",children:a=>o(pe,{kind:"topic",name:e,onClose:a})})]})]}),o("nav",{class:"tabs","aria-label":"\
Topic",children:Object.entries(oo).map(([a,l])=>o("a",{href:S(["topics",e,a]),"aria-current":a===r?"page":void 0,children:l}))}),r==="records"?/^\d+\/\d+$/.test(
`${s}/${i}`)?o(it,{topic:e,partition:Number(s),offset:Number(i)},t.path.join()):o(ut,{topic:e,query:t.query,partitions:n.topics.find(a=>a.name===e)?.partitions??
0}):r==="dead-letters"?o(ot,{topic:e,isReadOnly:n.read_only}):o(ro,{name:e,overview:n})]})}var so=[{title:"Topic",sort:e=>e.name,cell:e=>c(m,{children:[o("a",{href:S(["topics",e.name]),children:e.name})," ",e.leaderless>0&&c("span",{class:"badge fail",
children:[h(e.leaderless)," without a leader"]})]})},w("Partitions",e=>e.partitions),w("Records",e=>e.records),w("Written",e=>e.in_per_s,D),{title:"",class:"tig\
ht",cell:e=>o(ne,{values:_(`in topic ${e.name}`)})},w("Committed",e=>e.out_per_s,D),{title:"",class:"tight",cell:e=>o(ne,{values:_(`out topic ${e.name}`)})},w("\
Largest lag",e=>e.lag)];function pt({overview:{topics:e,trouble:t}}){let n=e.length>0?"No topic matches.":"There is no topic that you may see. `qute topic creat\
e NAME` makes one.";return o(me,{title:"Topics",rows:e,trouble:t,children:r=>o(x,{name:"Topics",rows:r,columns:so,id:s=>s.name,empty:n})})}var io={cluster:"Cluster",topics:"Topics",groups:"Groups"};function ao({route:e,overview:t}){let[n,r]=e.path;return n==="topics"?r?o(dt,{name:r,route:e,overview:t},
r):o(pt,{overview:t}):n==="groups"?r?o(tt,{name:r,overview:t},r):o(Ye,{overview:t}):n==="cluster"||!n?o(Qe,{overview:t}):o(ue,{children:"There is no such page."})}
function lo(){let[e,t]=p(localStorage.getItem("theme")??"light dark");return $(()=>{document.documentElement.style.colorScheme=e,localStorage.setItem("theme",e)},
[e]),c("select",{"aria-label":"Theme",value:e,onChange:n=>t(n.currentTarget.value),children:[o("option",{value:"light dark",children:"System"}),o("option",{value:"\
light",children:"Light"}),o("option",{value:"dark",children:"Dark"})]})}function co(){let[e,t]=p(Ce()),n=F(null),r=E("overview",{},{each:Ae});return $(()=>{addEventListener(
"hashchange",({oldURL:s})=>be(s)?location.reload():t(Ce()))},[]),$(()=>{document.title=`${e.path[1]??(e.path[0]||"cluster")} \xB7 Qute`,document.activeElement===
document.body&&history.length>1&&n.current?.focus({preventScroll:!0})},[e]),c(m,{children:[c("header",{children:[c("strong",{class:"brand",children:[o("img",{src:"\
/icon.svg",alt:""})," Qute"]}),o("nav",{"aria-label":"Sections",children:Object.entries(io).map(([s,i])=>o("a",{href:S([s]),"aria-current":(e.path[0]||"cluster")===
s?"page":void 0,children:i}))}),o("span",{class:"faint target",children:r.data?.target}),r.data?.principal&&o("span",{class:"badge",children:r.data.principal}),
r.data?.read_only&&o("span",{class:"badge warn",children:"read-only"}),o(lo,{})]}),o("main",{ref:n,tabIndex:-1,children:o(R,{watched:r,isFrame:!0,children:s=>o(
ao,{route:e,overview:s})})})]})}be();ke(o(co,{}),document.body.appendChild(document.createElement("div")));
