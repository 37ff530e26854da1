import{render as To}from"./libraries.js";import{useEffect as qe,useRef as xo,useState as Vt}from"./libraries.js";import{createParser as Rt}from"./libraries.js";var je={kind:"disconnected",message:"The console's server does not answer."};function Re(){let e=/^#token=(\w+)$/.
exec(location.hash)?.[1];return e===void 0?!1:(localStorage.setItem("token",e),history.replaceState(null,"","#/"),!0)}function ze(e,t,o){let r={"content-type":"\
application/json",authorization:`Bearer ${localStorage.getItem("token")}`};return fetch(e,{method:"POST",headers:r,body:JSON.stringify(t),signal:o})}async function Je(e,t,o,r){
let n=!1,a=Rt({onEvent({event:i,data:s}){i==="end"?n=!0:i==="failure"?o.failure(JSON.parse(s)):o.data(JSON.parse(s))}});try{let i=await ze("/api/watch",{view:e,
...t},r);if(!i.ok||!i.body)return o.failure(await i.json()),!0;let s=i.body.pipeThrough(new TextDecoderStream).getReader();for(let c=await s.read();!c.done&&!r.
aborted;c=await s.read())a.feed(c.value)}catch{}return!n&&!r.aborted&&o.failure(je),n}async function Xe(e,t){try{let o=await ze("/api/change",{change:e,...t}),r=await o.
json();return o.ok?{done:r}:{failure:r}}catch{return{failure:{...je,hint:"The change may have been made."}}}}var B=[],_e=new Map;function Qe(e){let t=new Map,o=(r,n)=>{let a=_e.get(r)??B.map(()=>null);a.push(n)>90&&a.shift(),t.set(r,a)};o("in cluster",e.in_per_s),o("ou\
t cluster",e.out_per_s);for(let r of e.topics)o(`in topic ${r.name}`,r.in_per_s),o(`out topic ${r.name}`,r.out_per_s);for(let r of e.groups)o(`lag group ${r.name}`,
r.lag);B.push(Date.now()/1e3)>90&&B.shift(),_e=t}function L(e){return _e.get(e)??B.map(()=>null)}function me(e){let[t,o]=[L(`lag group ${e}`),B.at(-1)??0],r=B.flatMap(
(i,s)=>{let c=t[s];return c!=null&&o-i<=30?[{at:i,lag:c}]:[]}),n=r.at(-1);if(n?.lag===0)return 0;if(!n||r.length<2)return null;let a=r.reduce((i,s)=>s.lag>i.lag?
s:i);return a.lag>n.lag?1e3*n.lag*(n.at-a.at)/(a.lag-n.lag):1/0}import{useEffect as Ye,useRef as _t,useState as fe}from"./libraries.js";var Ot=1e3;function $t(){let[e,t]=fe(!document.hidden);return Ye(()=>{let o=()=>t(!document.hidden);return document.addEventListener("visibilitychange",o),()=>document.
removeEventListener("visibilitychange",o)},[]),e}function T(e,t,{once:o=!1,each:r}={}){let n=JSON.stringify(t),[a,i]=fe({}),[s,c]=fe(0),l=$t()||o,u=_t(r);u.current=
r,Ye(()=>{if(t===null||!l)return;let w=new AbortController,b=P=>i(k=>({...k.key===n&&k,...P,key:n})),D={data(P){u.current?.(P),i({key:n,data:P})},failure:P=>b({
failure:P})};return(async()=>{for(;!await Je(e,t,D,w.signal)&&!o&&!w.signal.aborted;)await new Promise(P=>setTimeout(P,Ot));w.signal.aborted||b({hasEnded:!0})})(),
()=>w.abort()},[e,n,s,l]);let f=()=>{i({}),c(w=>w+1)};return{...a.key===n&&a,retry:f}}function U(e,t){let[o,r]=fe({isBusy:!1});return{...o,run:a=>{o.isBusy||(r(
{isBusy:!0}),Xe(e,a).then(i=>{r({isBusy:!1,failure:"failure"in i?i.failure:void 0}),"done"in i&&t(i.done)}))}}}var Lt=new Intl.NumberFormat("en",{maximumFractionDigits:0});function p(e){return e==null?"\u2013":Lt.format(e)}function V(e,t){return`${p(e)} ${t}${e===1?"":"s"}`}
function I(e){return e==null?"\u2013":`${e>0&&e<10?e.toFixed(1):p(e)}/s`}function A(e){if(e==null)return"\u2013";let t=Math.min(4,Math.floor(Math.log2(Math.max(
e,1))/10));return`${(e/1024**t).toFixed(t&&1)} ${["B","KiB","MiB","GiB","TiB"][t]}`}function oe(e){if(e==null)return"\u2013";let t=Math.round(e/1e3);return t<100?
`${t} s`:t<6e3?`${Math.round(t/60)} min`:t<172800?`${(t/3600).toFixed(1)} h`:`${p(t/86400)} days`}function ae(e){let t=new Date(e);return Number.isNaN(t.getTime())?
String(e):t.toISOString()}function Oe(e){return typeof e=="string"?new TextEncoder().encode(e):Uint8Array.from(atob(e.base64),t=>t.charCodeAt(0))}function $e(e){
return Array.from(e,t=>t.toString(16).padStart(2,"0")).join(" ")}import{useEffect as Ze,useRef as et}from"./libraries.js";import Dt from"./libraries.js";import{jsx as he,jsxs as Mt}from"./libraries.js";var tt=["#3d7be8","#d9822b"],ot={stroke:"#7d8590",grid:{stroke:"#7d859030",width:1},ticks:{show:!1}},Ft=new Intl.
NumberFormat("en",{notation:"compact",maximumSignificantDigits:3}),rt=170,Et=30;function le({values:e}){let t=e.slice(-Et).filter(n=>n!==null),o=Math.max(1,...t),
r=t.map((n,a)=>`${90*a/(t.length-1||1)},${19-18*n/o}`);return he("svg",{class:"spark",viewBox:"0 0 90 20","aria-hidden":"true",children:he("polyline",{points:r.
join(" ")})})}function re({title:e,lines:t}){let[o,r]=[et(null),et(null)];return Ze(()=>{let n=o.current;if(!n)return;let a=Object.keys(t).map((u,f)=>({label:u,
stroke:tt[f],fill:`${tt[f]}18`,width:2,points:{show:!1},value:(w,b)=>p(b)})),i=u=>u===null?"\u2013":new Date(1e3*u).toLocaleTimeString("en-GB"),s={width:n.clientWidth,
height:rt,series:[{value:(u,f)=>i(f)},...a],axes:[{...ot,space:90,size:28,incrs:[1,2,5,10,15,30,60,300,900,3600,21600],values:(u,f)=>f.map(i)},{...ot,values:(u,f)=>f.
map(w=>Ft.format(w))}],scales:{x:{range:()=>[Math.min(B[0]??0,(B.at(-1)??0)-20),B.at(-1)??0]},y:{range:(u,f,w)=>[0,Math.max(1,1.1*w)]}},cursor:{drag:{x:!1},y:!1}},
c=r.current=new Dt(s,[[]],n),l=new ResizeObserver(()=>c.setSize({width:n.clientWidth,height:rt}));return l.observe(n),()=>{l.disconnect(),c.destroy()}},[]),Ze(()=>r.
current?.setData([[...B],...Object.values(t).map(n=>[...n])])),Mt("figure",{class:"card",children:[he("figcaption",{children:e}),he("div",{ref:o,role:"img","ari\
a-label":e})]})}import{Fragment as Gt,jsx as R,jsxs as ge}from"./libraries.js";var Bt={denied:"Denied",not_found:"Not found",other:"Failed",disconnected:"Disconnected",token:"N\
o valid token"};function be({children:e}){return R("p",{class:"empty",children:R(ne,{text:e})})}function ne({text:e}){return R("bdi",{children:e.split(/`([^`]+)`/).
map((t,o)=>o%2?R("code",{children:t}):t)})}function ce({failure:e,children:t}){return e?ge("div",{class:"alert",role:"alert",children:[R("strong",{children:Bt[e.
kind]})," ",R(ne,{text:e.message}),e.hint&&R("div",{class:"faint",children:R(ne,{text:e.hint})}),t]}):null}function _({watched:{data:e,failure:t,hasEnded:o,retry:r},
isFrame:n,children:a}){let i=t?.kind==="disconnected"&&!n&&!o,s=t&&o?void 0:e;return ge(Gt,{children:[R(ce,{failure:i?void 0:t,children:o?R("button",{onClick:r,
children:"Try again"}):ge("div",{class:"faint",children:["Trying again.",s&&" What is shown is out of date."]})}),s!==void 0&&R("div",{class:t&&!i?"stale":void 0,
children:a(s)}),s===void 0&&!t&&R("p",{class:"empty",role:"status",children:"Loading\u2026"})]})}var It={alive:"ok",stable:"ok",ok:"ok",suspect:"warn",draining:"\
warn",rebalancing:"warn",warn:"warn",dead:"fail",fail:"fail"};function z({state:e}){return R("span",{class:`badge ${It[e]??""}`,children:e})}function H({of:e}){
return R("dl",{class:"figures",children:Object.entries(e).map(([t,o])=>ge("div",{children:[R("dt",{children:t}),R("dd",{children:o})]}))})}import{useState as nt}from"./libraries.js";import{jsx as W,jsxs as ye}from"./libraries.js";var ve=100,Wt=new Intl.Collator("en",{numeric:!0});function y(e,t,o=p){return{title:e,cell:r=>o(t(r)),sort:t,class:"\
number"}}function At(e,t){return typeof e=="string"&&typeof t=="string"?Wt.compare(e,t):Number(e??-1)-Number(t??-1)}function N({name:e,rows:t,columns:o,id:r,empty:n}){
let[a,i]=nt({title:"",sign:1}),[s,c]=nt(0);if(t.length===0)return W(be,{children:n});let l=o.find(k=>k.title===a.title)?.sort,u=l?t.toSorted((k,v)=>a.sign*At(l(
k),l(v))):t,f=Math.min(s,Math.floor((t.length-1)/ve)),[w,b]=[f*ve,Math.min((f+1)*ve,t.length)],D=({title:k,class:v})=>{i({title:k,sign:k===a.title?-a.sign:v==="\
number"?-1:1}),c(0)},P=a.sign>0?"ascending":"descending";return ye("div",{class:"table",children:[ye("table",{"aria-label":e,children:[W("thead",{children:W("tr",
{children:o.map(k=>W("th",{class:k.class,"aria-sort":k.title===a.title?P:void 0,children:k.sort?W("button",{onClick:()=>D(k),children:k.title}):k.title}))})}),W(
"tbody",{children:u.slice(w,b).map(k=>W("tr",{children:o.map(v=>W("td",{class:v.class,children:v.cell(k)}))},r(k)))})]}),t.length>ve&&ye("div",{class:"bar pages",
children:[ye("span",{class:"faint",children:[p(w+1)," to ",p(b)," of ",p(t.length)]}),W("button",{disabled:f===0,onClick:()=>c(f-1),children:"Previous"}),W("but\
ton",{disabled:b===t.length,onClick:()=>c(f+1),children:"Next"})]})]})}import{Fragment as Le,jsx as m,jsxs as O}from"./libraries.js";function Ut({broker:e,disk:t}){return O("article",{class:`card broker ${e.state}`,"aria-label":e.name,
children:[O("div",{class:"bar",children:[m("h4",{class:"grow",children:e.name}),e.controller&&m("span",{class:"badge",children:"controller"}),m(z,{state:e.state})]}),
m("div",{class:"faint mono",children:e.address}),O("div",{children:["leads ",p(e.leads)," of ",V(e.replicas,"replica")]}),t&&m("progress",{"aria-label":"Disk in\
 use",value:t.total_bytes-t.available_bytes,max:t.total_bytes}),m("div",{class:"faint",children:t?`${A(t.available_bytes)} free of ${A(t.total_bytes)}`:"disk un\
known"})]})}function it({checks:e}){return m("ul",{class:"checks",children:e.map(t=>O("li",{children:[m(z,{state:t.status}),O("div",{children:[m("strong",{children:t.
check})," ",t.subject,": ",m(ne,{text:t.message}),t.advice&&O("div",{class:"faint",children:["What to do: ",m(ne,{text:t.advice})]})]})]}))})}function Ht({checks:e}){
let t=o=>e.filter(r=>r.status===o);return O("section",{"aria-label":"Findings",class:"card",children:[m(it,{checks:[...t("fail"),...t("warn")]}),O("details",{children:[
O("summary",{children:[p(t("ok").length)," of ",V(e.length,"check")," are ok"]}),m(it,{checks:t("ok")})]})]})}function qt({partition:{led:e,behind:t,copies:o}}){
return O(Le,{children:[!e&&m("div",{children:"has no leader"}),t.length>0&&O("div",{children:["not in-sync: ",t.join(", ")]}),o.map(r=>O("div",{class:"bar",children:[
m("progress",{"aria-label":`Copy to ${r.broker}`,value:r.copied_bytes,max:r.total_bytes||1}),A(r.copied_bytes)," of ",A(r.total_bytes)," copied to ",r.broker]}))]})}
function st({overview:e}){let t=T("cluster",{}),o=e.brokers.toSorted((a,i)=>a.name.localeCompare(i.name,"en",{numeric:!0})),r=[...new Set(o.map(a=>a.rack))].sort(),
n=o.filter(a=>a.state!=="dead"&&a.state!=="suspect");return O(Le,{children:[m("h1",{children:"Cluster"}),m(H,{of:{"Brokers alive":o.length>0?`${n.length} of ${o.
length}`:p(null),Topics:p(e.topics.length),Groups:p(e.groups.length),Written:I(e.in_per_s),Committed:I(e.out_per_s)}}),m("h2",{children:"Brokers"}),m("div",{class:"\
racks",children:r.map(a=>O("section",{"aria-label":`Rack ${a}`,children:[r.some(Boolean)&&m("h3",{children:a?`Rack ${a}`:"No rack"}),m("div",{class:"brokers",children:o.
filter(i=>i.rack===a).map(i=>m(Ut,{broker:i,disk:t.data?.disks[i.id]},i.id))})]}))}),m(_,{watched:t,children:({checks:a,unsettled:i})=>O(Le,{children:[m("h2",{children:"\
Findings"}),m(Ht,{checks:a}),m("h2",{children:"Moves and replicas"}),m(N,{name:"Moves and replicas",rows:i.toSorted((s,c)=>c.copies.length-s.copies.length),id:s=>s.
partition,empty:"No replica is reported as moving or behind.",columns:[{title:"Partition",cell:s=>s.partition,sort:s=>s.partition},{title:"State",cell:s=>m(qt,{
partition:s})}]})]})}),m("h2",{children:"Traffic"}),m(re,{title:"Records a second",lines:{written:L("in cluster"),committed:L("out cluster")}})]})}import{useState as to}from"./libraries.js";import{useLayoutEffect as Kt,useRef as jt,useState as at}from"./libraries.js";function De(){let[e="",t]=location.hash.replace(/^#\/?/,"").split("?");try{return{path:e.split("/").map(decodeURIComponent),query:new URLSearchParams(t)}}catch{
return{path:[e],query:new URLSearchParams}}}function S(e,t={}){let o=new URLSearchParams(Object.entries(t).filter(([,r])=>r)).toString();return`#/${e.map(encodeURIComponent).
join("/")}${o&&`?${o}`}`}function ie(e){return S(["topics",e.topic,"records",e.partition,e.offset])}import{Fragment as lt,jsx as G,jsxs as J}from"./libraries.js";function X({title:e,action:t,isReady:o=!0,isDangerous:r,changing:n,onSubmit:a,onClose:i,children:s}){
let c=jt(null);return Kt(()=>{let u=c.current;return u?.showModal(),()=>u?.close()},[]),G("dialog",{ref:c,onCancel:i,"aria-label":e,children:J("form",{onSubmit:u=>{
u.preventDefault(),a()},children:[G("h2",{children:e}),s,G(ce,{failure:n?.failure}),J("div",{class:"bar end",children:[G("button",{type:"button",onClick:i,children:n?.
isBusy?"Close":"Cancel"}),G("button",{class:r?"danger":"primary",disabled:!o||n?.isBusy,children:n?.isBusy?"Working\u2026":t})]})]})})}function q({label:e,children:t}){
let[o,r]=at(!1);return J(lt,{children:[G("button",{onClick:()=>r(!0),children:e}),o&&t(()=>r(!1))]})}function F({label:e,onInput:t,rows:o,...r}){return J("label",
{children:[G("span",{children:e}),G(o?"textarea":"input",{...r,rows:o,autocomplete:"off",spellcheck:!1,onInput:i=>t(i.currentTarget.value)})]})}function Fe({name:e,
...t}){return G(F,{label:J(lt,{children:["Type ",G("code",{children:e})," to confirm"]}),...t})}function we({kind:e,name:t,onClose:o}){let[r,n]=at(""),a=U(`dele\
te_${e}`,()=>location.assign(S([`${e}s`])));return J(X,{title:`Delete ${e}`,action:"Delete",isDangerous:!0,isReady:r===t,changing:a,onSubmit:()=>a.run(e==="topi\
c"?{topic:t,confirm:r}:{group:t,confirm:r}),onClose:o,children:[J("p",{children:[e==="topic"?"All its records are deleted.":"Its committed offsets are deleted.",
" This cannot be undone."]}),G(Fe,{name:t,value:r,onInput:n})]})}import{useState as zt}from"./libraries.js";import{Fragment as Xt,jsx as Ee,jsxs as Se}from"./libraries.js";var Jt=10;function ke({title:e,rows:t,trouble:o,children:r}){let[n,a]=zt(""),i=`Search ${e.toLowerCase()}`;
return Se(Xt,{children:[Se("div",{class:"bar title",children:[Ee("h1",{class:"grow",children:e}),Ee("input",{type:"search","aria-label":i,placeholder:"Search",value:n,
onInput:s=>a(s.currentTarget.value)})]}),o.length>0&&Se("details",{class:"note",children:[Se("summary",{children:["Figures may be missing: ",V(o.length,"problem")]}),
o.slice(0,Jt).map(s=>Ee("div",{children:s}))]}),r(t.filter(s=>s.name.toLowerCase().includes(n.trim().toLowerCase())))]})}import{Fragment as Yt,jsx as Q,jsxs as Zt}from"./libraries.js";function Me(e){return e===1/0?"not falling":e===0?"caught up":oe(e)}var Qt=[{title:"Group",sort:e=>e.
name,cell:e=>Zt(Yt,{children:[Q("a",{href:S(["groups",e.name]),children:e.name})," ",e.is_queue&&Q("span",{class:"badge",children:"queue"})]})},{title:"State",sort:e=>e.
state,cell:e=>Q(z,{state:e.state})},y("Members",e=>e.members),y("Lag",e=>e.lag),{title:"",class:"tight",cell:e=>Q(le,{values:L(`lag group ${e.name}`)})},y("Lag \
in time",e=>e.lag_ms,oe),y("Gone in",e=>me(e.name),Me)];function Be({rows:e,empty:t}){return Q(N,{name:"Groups",rows:e,columns:Qt,id:o=>o.name,empty:t})}function ct({
overview:{groups:e,trouble:t}}){let o=e.length>0?"No group matches.":"There is no group or queue that you may see.";return Q(ke,{title:"Groups and queues",rows:e,
trouble:t,children:r=>Q(Be,{rows:r,empty:o})})}import{useState as Ne}from"./libraries.js";import{jsx as K,jsxs as Ce}from"./libraries.js";function eo({from:e,to:t,clamped:o}){let r=e===null||t===null?null:t-e,n=r===null?"":r>0?`skips ${p(r)}`:r<0?`re\
peats ${p(-r)}`:"same offset";return o?`${n} (nearest offset)`:n}function pt({group:e,topics:t,onClose:o}){let[r,n]=Ne({to:"start",topic:""}),[a,i]=Ne(!1),[s,c]=Ne(
""),[l,u]=Ne(!1),f=T("reset_plan",a?{group:e,to:r.to.trim(),topic:r.topic||null}:null,{once:!0}),w=U("reset",o),b=f.data?.moves,D=b?.some(v=>v.member!==null)??!1,
P=v=>{n({...r,...v}),i(!1),f.retry()};return Ce(X,{title:"Reset offsets",action:b?"Reset":"Show the plan",isDangerous:!!b,isReady:!b||s===e&&(l||!D),changing:w,
onSubmit:()=>{if(!b)return i(!0);let v=b.flatMap(({topic:$,partition:Ve,to:Ke})=>$===null||Ke===null?[]:[[$,Ve,Ke]]);w.run({group:e,offsets:v,force:l&&D,confirm:s})},
onClose:o,children:[K(F,{label:"To: start, end, an offset, +N, -N, @-1h or @2026-01-31",value:r.to,onInput:v=>P({to:v})}),Ce("label",{children:[K("span",{children:"\
Topic"}),Ce("select",{value:r.topic,onChange:v=>P({topic:v.currentTarget.value}),children:[K("option",{value:"",children:"all that it reads"}),t.map(v=>K("optio\
n",{value:v,children:v}))]})]}),a&&K(_,{watched:f,children:({moves:v})=>K(N,{name:"Plan",rows:v,id:$=>`${$.topic}/${$.partition}`,empty:"There is nothing to res\
et.",columns:[{title:"Partition",cell:$=>`${$.topic}/${$.partition}`},y("From",$=>$.from),y("To",$=>$.to),{title:"Effect",cell:eo}]})}),D&&Ce("label",{class:"ch\
eck",children:[K("input",{type:"checkbox",checked:l,onChange:v=>u(v.currentTarget.checked)}),"Members are running: restart them at the new offsets"]}),b&&K(Fe,{
name:e,value:s,onInput:c})]})}import{Fragment as Ie,jsx as g,jsxs as pe}from"./libraries.js";var ut=e=>g("code",{children:e?.slice(0,8)});function oo({group:e}){return g(N,{name:"Members",rows:e.
members,id:t=>t.id,empty:"No member is running.",columns:[{title:"Member",cell:t=>ut(t.id)},{title:"Client",sort:t=>t.client,cell:t=>g("bdi",{children:t.client})},
{title:"Instance",sort:t=>t.instance,cell:t=>g("bdi",{children:t.instance})},{title:"Holds",cell:t=>t.held===void 0?t.claims.join(", ")||"nothing":V(t.held,"rec\
ord")}]})}function ro({group:e}){let t=o=>`${o.topic??o.topic_id}/${o.partition}`;return g(N,{name:"Partitions",rows:e.partitions,id:o=>`${o.topic_id}/${o.partition}`,
empty:"The group has no partitions.",columns:[{title:"Partition",sort:t,cell:o=>{let r={partition:`${o.partition}`,from:`${o.committed??"start"}`};return o.topic?
g("a",{href:S(["topics",o.topic,"records"],r),children:t(o)}):`${t(o)} (deleted)`}},y("Committed",o=>o.committed),y("End",o=>o.high_watermark),y("Lag",o=>o.lag),
y("Lag in time",o=>o.lag_ms,oe),{title:e.queue?"Watched by":"Member",cell:o=>ut(o.member)}]})}function no({topics:e}){let t=e.filter(n=>/dead|dl[qt]|fail/i.test(
n)),[o,r]=to(t[0]??e[0]??"");return pe("div",{class:"bar",children:[g("select",{"aria-label":"Topic of dead letters",value:o,onChange:n=>r(n.currentTarget.value),
children:[...new Set([...t,...e])].map(n=>g("option",{value:n,children:n}))}),g("a",{class:"button",href:S(["topics",o,"dead-letters"]),children:"Show dead lett\
ers"})]})}function dt({name:e,overview:t}){let o=T("group",{group:e}),r=t.groups.find(c=>c.name===e),{state:n,queue:a,partitions:i=[]}=o.data??{},s=[...new Set(
i.flatMap(c=>c.topic??[]))];return pe(Ie,{children:[pe("div",{class:"bar title",children:[g("h1",{children:e}),a&&g("span",{class:"badge",children:"queue"}),n&&
g(z,{state:n}),g("span",{class:"grow"}),!t.read_only&&n&&pe(Ie,{children:[g(q,{label:"Reset offsets",children:c=>g(pt,{group:e,topics:s,onClose:c})}),g(q,{label:"\
Delete group",children:c=>g(we,{kind:"group",name:e,onClose:c})})]})]}),g(_,{watched:o,children:c=>pe(Ie,{children:[g(H,{of:{Lag:p(r?.lag),"Lag in time":oe(r?.lag_ms),
"Gone in":Me(me(e)),Committed:I(r?.out_per_s),...a&&{Held:p(a.held),Delayed:p(a.delayed),Suspects:p(a.suspects)}}}),g(re,{title:"Lag in records",lines:{lag:L(`l\
ag group ${e}`)}}),g("h2",{children:"Members"}),g(oo,{group:c}),g("h2",{children:"Partitions"}),g(ro,{group:c}),g("h2",{children:"Dead letters"}),g(no,{topics:t.
topics.map(l=>l.name)})]})})]})}import{useState as ft}from"./libraries.js";import{Fragment as mt,jsx as j,jsxs as Y}from"./libraries.js";function Ge({causes:e}){return V(e.reduce((t,o)=>t+o.records,0),"dead letter")}function io({topic:e,
plan:t,onDone:o,onClose:r}){let[n,a]=ft(""),i=U("redrive",o);return Y(X,{title:"Redrive",action:"Redrive",changing:i,onSubmit:()=>i.run({topic:e,to:n.trim()||null}),
onClose:r,children:[Y("p",{children:["This writes ",Ge(t)," back, and any that have come since. All groups of their topics see them again."]}),j(F,{label:"To to\
pic",placeholder:"where each came from",value:n,onInput:a})]})}function ht({topic:e,isReadOnly:t}){let o=T("dead_letters",{topic:e},{once:!0}),[r,n]=ft(),a=i=>{
n(i),o.retry()};return Y(mt,{children:[r&&Y("p",{class:"note ok",role:"status",children:["Wrote ",Ge(r)," back."]}),j(_,{watched:o,children:i=>Y(mt,{children:[Y(
"div",{class:"bar status",children:[Y("span",{class:"grow faint",children:[Ge(i)," to redrive",i.skipped>0&&`, beside ${V(i.skipped,"other record")}`,"."]}),j("\
a",{class:"button",href:S(["topics",e,"records"]),children:"Show the records"}),!t&&i.causes.length>0&&j(q,{label:"Redrive",children:s=>j(io,{topic:e,plan:i,onDone:a,
onClose:s})})]}),j(N,{name:"Dead letters",rows:i.causes,id:s=>`${s.topic} ${s.error}`,empty:"No dead letter waits in this topic.",columns:[{title:"From topic",sort:s=>s.
topic,cell:s=>j("a",{href:S(["topics",s.topic]),children:s.topic})},y("Records",s=>s.records),{title:"Error",sort:s=>s.error,cell:s=>j("bdi",{children:s.error})}]})]})})]})}import{useState as so}from"./libraries.js";import{jsx as Te,jsxs as lo}from"./libraries.js";function ao(e){let t=e.indexOf("=");return t<0?{name:e,value:null}:{name:e.slice(0,t),value:e.slice(t+1)}}function gt({
topic:e,onClose:t}){let[o,r]=so({key:"",value:"",headers:"",partition:""}),n=U("produce",({partition:i,offset:s})=>{t(),s!==null&&location.assign(ie({topic:e,partition:i,
offset:s}))}),a={key:o.key||null,value:o.value,headers:o.headers.split(`
`).filter(Boolean).map(ao),partition:/^\d+$/.test(o.partition)?Number(o.partition):o.partition||null};return lo(X,{title:"Produce a record",action:"Produce",changing:n,
onSubmit:()=>n.run({topic:e,record:a}),onClose:t,children:[Te(F,{label:"Key",placeholder:"none",value:o.key,onInput:i=>r({...o,key:i})}),Te(F,{label:"Value",rows:6,
value:o.value,onInput:i=>r({...o,value:i})}),Te(F,{label:"Headers",rows:2,placeholder:"name=value, one on each line",value:o.headers,onInput:i=>r({...o,headers:i})}),
Te(F,{label:"Partition",placeholder:"by its key",value:o.partition,onInput:i=>r({...o,partition:i})})]})}import{useMemo as bt,useState as xe}from"./libraries.js";import{Fragment as mo,jsx as x,jsxs as Z}from"./libraries.js";var vt=200,co=4096;function ee({bytes:e}){return e===null||e===""?x("i",{class:"faint",children:e===
null?"none":"empty"}):typeof e=="string"?x("bdi",{class:"mono",children:e}):x("span",{class:"mono binary",children:$e(Oe(e))})}var ue=class{constructor(t){this.
source=t}source};function po(e){let t=(o,r,n)=>typeof r=="number"&&n?.source?new ue(n.source):r;try{return/^\s*[[{]/.test(e)?JSON.parse(e,t):void 0}catch{return}}
function yt({name:e,value:t,depth:o}){let r=typeof t!="object"||t===null||t instanceof ue,n=r?[]:Object.entries(t),[a,i]=xe(o===0||o<3&&n.length<=12),[s,c]=xe(vt),
l=e!==void 0&&Z("bdi",{class:"name",children:[e,": "]});return r?Z("div",{children:[l,x("bdi",{class:typeof t=="string"?"string":"literal",children:t instanceof
ue?t.source:JSON.stringify(t)})]}):Z("details",{open:a,onToggle:u=>i(u.currentTarget.open),children:[Z("summary",{children:[l,x("span",{class:"faint",children:Array.
isArray(t)?`[${p(n.length)}]`:`{${p(n.length)}}`})]}),a&&n.slice(0,s).map(([u,f])=>x(yt,{name:u,value:f,depth:o+1})),n.length>s&&x("button",{onClick:()=>c(s+vt),
children:"Show more"})]})}function uo({bytes:e}){let[t,o]=xe(co),r=[];for(let n=0;n<Math.min(t,e.length);n+=16){let a=e.subarray(n,n+16),i=String.fromCharCode(...a).
replace(/[^ -~]/g,".");r.push(`${n.toString(16).padStart(6,"0")}  ${$e(a).padEnd(47)}  ${i}`)}return Z(mo,{children:[x("pre",{children:r.join(`
`)}),e.length>t&&x("button",{onClick:()=>o(4*t),children:"Show more"})]})}function We({title:e,bytes:t}){let o=bt(()=>typeof t=="string"?po(t):void 0,[t]),r=bt(
()=>Oe(t??""),[t]),n=[...o?["Tree"]:[],...typeof t=="string"?["Text"]:[],"Hex"],[a,i]=xe(n[0]);return Z("section",{"aria-label":e,children:[Z("div",{class:"bar",
children:[x("h2",{children:e}),x("span",{class:"faint grow",children:r.length>0&&A(r.length)}),r.length>0&&n.map(s=>x("button",{"aria-pressed":s===a,onClick:()=>i(
s),children:s}))]}),x("div",{class:"card mono bytes",children:r.length===0?x(ee,{bytes:t}):a==="Tree"?x(yt,{value:o,depth:0}):a==="Text"&&typeof t=="string"?x("\
pre",{children:t}):x(uo,{bytes:r})})]})}import{Fragment as fo,jsx as E,jsxs as Ae}from"./libraries.js";function wt(e){let t=T("record",e,{once:!0}),o=S(["topics",e.topic,"records"],{partition:`${e.partition}`,
from:`${e.offset}`});return E(_,{watched:t,children:({key:r,value:n,headers:a,dead_letter:i,timestamp_ms:s,broker_time_ms:c})=>Ae(fo,{children:[E(H,{of:{Partition:e.
partition,Offset:E("a",{href:o,children:e.offset}),Stored:E("small",{children:ae(c)}),"Producer's timestamp":E("small",{children:ae(s)})}}),i&&Ae("p",{class:"no\
te",children:["Dead letter of"," ",Ae("a",{href:ie(i),children:[i.topic," ",i.partition," / ",i.offset]})," ","after ",V(i.attempts,"attempt"),": ",E("bdi",{children:i.
error})]}),E(We,{title:"Key",bytes:r}),E(We,{title:"Value",bytes:n}),E("h2",{children:"Headers"}),E(N,{name:"Headers",rows:[...a.entries()],id:([l])=>l,empty:"T\
he record has no headers.",columns:[{title:"Name",cell:([,l])=>E(ee,{bytes:l.name})},{title:"Value",cell:([,l])=>E(ee,{bytes:l.value})}]})]})})}import{useState as te}from"./libraries.js";import{Fragment as Ct,jsx as d,jsxs as M}from"./libraries.js";var ho=100;function St({rows:e,empty:t}){let o=n=>`${n.partition} / ${n.offset}`,r={title:"Error",
class:"wide",cell:n=>d("bdi",{children:n.dead_letter?.error})};return d(N,{name:"Records",rows:e,id:o,empty:t,columns:[{title:"Partition / offset",class:"tight",
cell:n=>d("a",{href:ie(n),children:o(n)})},{title:"Stored",class:"tight",cell:n=>d("span",{class:"faint",children:ae(n.broker_time_ms)})},{title:"Key",class:"ti\
ght",cell:n=>d("div",{class:"key",children:d(ee,{bytes:n.key})})},{title:"Value",class:"wide",cell:n=>d(ee,{bytes:n.value})},...e.some(n=>n.dead_letter)?[r]:[],
{title:"Size",class:"number",cell:n=>A(n.value_bytes)}]})}function kt({reason:e}){return e?M("p",{class:"note",children:["Waiting: ",e]}):null}function go(e){let[
t,o]=te(!1),[{rows:r,skipped:n},a]=te({rows:[],skipped:0}),s=T("tail",e,{each:({records:c,skipped:l})=>a(u=>{let f=b=>u.rows.some(D=>D.partition===b.partition&&
D.offset>=b.offset),w=c.filter(b=>!f(b)).reverse();return t?{rows:u.rows,skipped:u.skipped+l+w.length}:{rows:[...w,...u.rows].slice(0,ho),skipped:u.skipped+l}})});
return d(_,{watched:s,children:({waiting:c})=>M(Ct,{children:[M("div",{class:"bar status",children:[d("span",{class:`badge ${t?"warn":"ok"}`,children:t?"paused":
"live"}),M("span",{class:"grow faint",children:["Newest first.",n>0&&` Skipped ${V(n,"record")} that came too fast to show, or during a pause.`]}),d("button",{onClick:()=>o(
!t),children:t?"Resume":"Pause"})]}),d(kt,{reason:c}),d(St,{rows:r,empty:"No records yet. New ones appear here."})]})})}function bo({onNext:e,...t}){let[o,r]=te(
!1),[n,a]=te(),i=P=>a(k=>{let v=[...k?.records??[],...P.records];return{...P,records:v.sort(($,Ve)=>$.broker_time_ms-Ve.broker_time_ms)}}),{failure:s,hasEnded:c}=T(
"scan",o?null:t,{once:!0,each:i}),{records:l=[],scanned:u=0,total:f=0,next:w}=n??{},b=!o&&!c&&!s,D=t.search?`Found ${V(l.length,"record")} in ${p(u)} of ${p(f)}`:
V(l.length,"record");return M(Ct,{children:[d(ce,{failure:s}),(n||!s)&&M("div",{class:"bar status",children:[b&&d("progress",{"aria-label":"Progress",value:u,max:f||
1}),d("span",{class:"grow faint",role:"status",children:o?`Cancelled. ${D}`:n?D:"Loading\u2026"}),b&&d("button",{onClick:()=>r(!0),children:"Cancel"}),w&&d("but\
ton",{onClick:()=>e(w),children:t.search?"Search on":"Later records"})]}),d(kt,{reason:b?n?.waiting:null}),(l.length>0||c&&!s)&&d(St,{rows:l,empty:t.search?"No \
record matches.":"There are no records from there on."})]})}function vo(e){let[t,o]=te(null);return d(bo,{...e,next:t,onNext:o},JSON.stringify(t))}function yo({
topic:e,query:t,partitions:o,onRepeat:r}){let[n,a]=te({partition:"",from:"",in:"key",text:"",...Object.fromEntries(t)});return M("form",{class:"bar question",onSubmit:s=>{
s.preventDefault();let c=n.from.trim()||(n.text?"":"start"),l=S(["topics",e,"records"],{...n,from:c,in:n.text&&n.in});l===location.hash?r():location.assign(l)},
children:[M("label",{children:[d("span",{children:"Partition"}),M("select",{value:n.partition,onChange:s=>a({...n,partition:s.currentTarget.value}),children:[d(
"option",{value:"",children:"all"}),Array.from({length:o},(s,c)=>d("option",{value:`${c}`,children:c}))]})]}),d(F,{label:"From offset or time",placeholder:"1200\
, -10, @-1h, @2026-01-31",value:n.from,onInput:s=>a({...n,from:s})}),M("label",{children:[d("span",{children:"Search by"}),M("select",{value:n.in,onChange:s=>a(
{...n,in:s.currentTarget.value}),children:[d("option",{value:"key",children:"whole key"}),d("option",{value:"text",children:"text anywhere"})]})]}),d(F,{label:"\
Search for",value:n.text,onInput:s=>a({...n,text:s})}),d("button",{class:"primary",children:"Find"}),d("a",{class:"button",href:S(["topics",e,"records"],{partition:n.
partition}),children:"Live tail"})]})}function Nt({topic:e,query:t,partitions:o}){let[r,n]=te(0),[a,i,s]=[t.get("partition"),t.get("from"),t.get("text")],c={topic:e,
partition:a?Number(a):null},l=s?{in:t.get("in")==="text"?"text":"key",text:s}:null;return M("div",{children:[d(yo,{topic:e,query:t,partitions:o,onRepeat:()=>n(r+
1)}),i||l?d(vo,{...c,from:i??"start",search:l},r):d(go,{...c})]},t.toString())}import{Fragment as He,jsx as h,jsxs as se}from"./libraries.js";var wo={"":"Overview",records:"Records","dead-letters":"Dead letters"};function Ue({log_start_offset:e,
high_watermark:t}){return e===null||t===null?null:t-e}function So({partition:e}){return se("div",{class:"bar",children:[e.leader===null&&h("span",{class:"badge \
fail",children:"no leader"}),e.replicas.map(t=>{let o=t.state==="dead"?"dead":t.role!=="voter"?t.role:t.in_step===!1?"behind":"",r=o||(t.broker===e.leader?"lead\
er":"");return se("span",{class:`badge ${o==="dead"?"fail":o?"warn":r&&"ok"}`,children:[t.name||t.address||t.broker,r&&` \xB7 ${r}`]})})]})}function ko({name:e,
overview:t}){let o=T("topic",{topic:e}),r=t.topics.find(n=>n.name===e);return h(_,{watched:o,children:({partitions:n,settings:a})=>{let i=n.map(Ue).filter(l=>l!==
null),[s,c]=[Math.max(0,...i),i.reduce((l,u)=>l+u,0)];return se(He,{children:[h(H,{of:{Records:p(i.length>0?c:null),Partitions:p(n.length),"Skew (largest to mea\
n)":c>0?`${(s*i.length/c).toFixed(2)}\xD7`:p(null),Written:I(r?.in_per_s),Committed:I(r?.out_per_s)}}),h(re,{title:"Records a second",lines:{written:L(`in topic\
 ${e}`),committed:L(`out topic ${e}`)}}),h("h2",{children:"Partitions"}),h(N,{name:"Partitions",rows:n,id:l=>l.partition,empty:"There are none.",columns:[{title:"\
Partition",sort:l=>l.partition,cell:l=>h("a",{href:S(["topics",e,"records"],{partition:`${l.partition}`}),children:l.partition})},y("Start",l=>l.log_start_offset),
y("End",l=>l.high_watermark),y("Records",Ue),{title:"Share",cell:l=>h("progress",{"aria-label":"Share",value:Ue(l)??0,max:s||1})},{title:"Replicas",cell:l=>h(So,
{partition:l})}]}),h("h2",{children:"Groups"}),h(Be,{rows:t.groups.filter(l=>l.topics.includes(e)),empty:"No group reads this topic."}),h("h2",{children:"Settin\
gs"}),h(N,{name:"Settings",rows:a,id:l=>l.name,empty:"The topic has none of its own, and you may not see the defaults.",columns:[{title:"Setting",cell:l=>h("cod\
e",{children:l.name})},{title:"Value",cell:l=>h("code",{children:l.value})},{title:"Source",cell:l=>h("span",{class:l.source==="default"?"faint":"",children:l.source})}]})]})}})}
function Tt({name:e,route:t,overview:o}){let[,,r="",n,a]=t.path;return se(He,{children:[se("div",{class:"bar title",children:[h("h1",{class:"grow",children:e}),
!o.read_only&&se(He,{children:[h(q,{label:"Produce a record",children:i=>h(gt,{topic:e,onClose:i})}),h(q,{label:"Delete topic",children:i=>h(we,{kind:"topic",name:e,
onClose:i})})]})]}),h("nav",{class:"tabs","aria-label":"Topic",children:Object.entries(wo).map(([i,s])=>h("a",{href:S(["topics",e,i]),"aria-current":i===r?"page":
void 0,children:s}))}),r==="records"?a?h(wt,{topic:e,partition:Number(n),offset:Number(a)},t.path.join()):h(Nt,{topic:e,query:t.query,partitions:o.topics.find(i=>i.
name===e)?.partitions??0}):r==="dead-letters"?h(ht,{topic:e,isReadOnly:o.read_only}):h(ko,{name:e,overview:o})]})}import{Fragment as Co,jsx as de,jsxs as xt}from"./libraries.js";var No=[{title:"Topic",sort:e=>e.name,cell:e=>xt(Co,{children:[de("a",{href:S(["topics",e.name]),
children:e.name})," ",e.leaderless>0&&xt("span",{class:"badge fail",children:[p(e.leaderless)," without a leader"]})]})},y("Partitions",e=>e.partitions),y("Reco\
rds",e=>e.records),y("Written",e=>e.in_per_s,I),{title:"",class:"tight",cell:e=>de(le,{values:L(`in topic ${e.name}`)})},y("Committed",e=>e.out_per_s,I),{title:"",
class:"tight",cell:e=>de(le,{values:L(`out topic ${e.name}`)})},y("Largest lag",e=>e.lag)];function Pt({overview:{topics:e,trouble:t}}){let o=e.length>0?"No top\
ic matches.":"There is no topic that you may see. `qute topic create NAME` makes one.";return de(ke,{title:"Topics",rows:e,trouble:t,children:r=>de(N,{name:"Top\
ics",rows:r,columns:No,id:n=>n.name,empty:o})})}import{Fragment as Oo,jsx as C,jsxs as Pe}from"./libraries.js";var Po={cluster:"Cluster",topics:"Topics",groups:"Groups"};function Vo({route:e,overview:t}){let[
o,r]=e.path;return o==="topics"?r?C(Tt,{name:r,route:e,overview:t},r):C(Pt,{overview:t}):o==="groups"?r?C(dt,{name:r,overview:t},r):C(ct,{overview:t}):o==="clus\
ter"||!o?C(st,{overview:t}):C(be,{children:"There is no such page."})}function Ro(){let[e,t]=Vt(localStorage.getItem("theme")??"light dark");return qe(()=>{document.
documentElement.style.colorScheme=e,localStorage.setItem("theme",e)},[e]),Pe("select",{"aria-label":"Theme",value:e,onChange:o=>t(o.currentTarget.value),children:[
C("option",{value:"light dark",children:"System"}),C("option",{value:"light",children:"Light"}),C("option",{value:"dark",children:"Dark"})]})}function _o(){let[
e,t]=Vt(De),o=xo(null),r=T("overview",{},{each:Qe});return qe(()=>{addEventListener("hashchange",()=>Re()?location.reload():t(De()))},[]),qe(()=>{document.title=
`${e.path[1]??(e.path[0]||"cluster")} \xB7 Qute`,document.activeElement===document.body&&history.length>1&&o.current?.focus({preventScroll:!0})},[e]),Pe(Oo,{children:[
Pe("header",{children:[Pe("strong",{class:"brand",children:[C("img",{src:"/icon.svg",alt:""})," Qute"]}),C("nav",{"aria-label":"Sections",children:Object.entries(
Po).map(([n,a])=>C("a",{href:S([n]),"aria-current":(e.path[0]||"cluster")===n?"page":void 0,children:a}))}),C("span",{class:"faint target",children:r.data?.target}),
r.data?.principal&&C("span",{class:"badge",children:r.data.principal}),r.data?.read_only&&C("span",{class:"badge warn",children:"read-only"}),C(Ro,{})]}),C("mai\
n",{ref:o,tabIndex:-1,children:C(_,{watched:r,isFrame:!0,children:n=>C(Vo,{route:e,overview:n})})})]})}Re();To(C(_o,{}),document.body.appendChild(document.createElement(
"div")));
