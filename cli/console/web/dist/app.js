import{render as Oo}from"./libraries.js";import{useEffect as Vt,useLayoutEffect as $o,useRef as Lo,useState as _t}from"./libraries.js";import{createParser as Pt}from"./libraries.js";var Rt=35e3,Ot=1e4,$t=12e4,Pe={kind:"disconnected",message:"The console's server does not answer."};function Re(e="\
#/"){let t=/^#token=(\w+)$/.exec(location.hash)?.[1];return t===void 0?!1:(localStorage.setItem("token",t),history.replaceState(null,"",e),!0)}function qe(e,t,o){
let r={"content-type":"application/json",authorization:`Bearer ${localStorage.getItem("token")}`};return fetch(e,{method:"POST",headers:r,body:JSON.stringify(t),
signal:o})}async function Ke(e,t,o,r){let n=!1,a=Pt({onEvent({event:l,data:u}){l==="end"?n=!0:l==="failure"?o.failure(JSON.parse(u)):o.data(JSON.parse(u))}}),i=new AbortController,
s=()=>setTimeout(()=>i.abort(),Rt),c=s();try{let l=await qe("/api/watch",{view:e,...t},AbortSignal.any([r,i.signal]));if(!l.ok||!l.body)return o.failure(await l.
json()),!0;let u=l.body.pipeThrough(new TextDecoderStream).getReader();for(let d=await u.read();!d.done&&!r.aborted;d=await u.read())clearTimeout(c),c=s(),a.feed(
d.value)}catch{}finally{clearTimeout(c)}return!n&&!r.aborted&&o.failure(Pe),n}async function ze(e,t){try{await fetch("/icon.svg",{method:"HEAD",signal:AbortSignal.
timeout(Ot)})}catch{return{failure:{...Pe,hint:"Nothing was changed. If other windows show the console, close one."}}}try{let o=await qe("/api/change",{change:e,
...t},AbortSignal.timeout($t)),r=await o.json();return o.ok?{done:r}:{failure:r}}catch{return{failure:{...Pe,hint:"The change may have been made, or still go on\
."}}}}var A=[],Oe=new Map;function Xe(e){let t=new Map,o=(r,n)=>{let a=Oe.get(r)??A.map(()=>null);a.push(n)>90&&a.shift(),t.set(r,a)};o("in cluster",e.in_per_s),o("ou\
t cluster",e.out_per_s);for(let r of e.topics)o(`in topic ${r.name}`,r.in_per_s),o(`out topic ${r.name}`,r.out_per_s);for(let r of e.groups)o(`lag group ${r.name}`,
r.lag);A.push(Date.now()/1e3)>90&&A.shift(),Oe=t}function L(e){return Oe.get(e)??A.map(()=>null)}function fe(e){let[t,o]=[L(`lag group ${e}`),A.at(-1)??0],r=A.flatMap(
(i,s)=>{let c=t[s];return c!=null&&o-i<=30?[{at:i,lag:c}]:[]}),n=r.at(-1);if(n?.lag===0)return 0;if(!n||r.length<2)return null;let a=r.reduce((i,s)=>s.lag>i.lag?
s:i);return a.lag>n.lag?1e3*n.lag*(n.at-a.at)/(a.lag-n.lag):1/0}import{useEffect as Lt,useLayoutEffect as Et,useRef as Dt,useState as he}from"./libraries.js";var Ft=1e3;function Mt(){let[e,t]=he(!document.hidden);return Et(()=>{let o=()=>t(!document.hidden);return document.addEventListener("visibilitychange",o),()=>document.
removeEventListener("visibilitychange",o)},[]),e}function x(e,t,{once:o=!1,each:r}={}){let n=JSON.stringify(t),[a,i]=he({}),[s,c]=he(0),l=Mt()||o,u=Dt(r);u.current=
r,Lt(()=>{if(t===null||!l)return;let b=new AbortController,S=C=>i(v=>({...v.key===n&&v,...C,key:n})),P={data(C){u.current?.(C),i({key:n,data:C})},failure:C=>S({
failure:C})};return(async()=>{for(;!await Ke(e,t,P,b.signal)&&!o&&!b.signal.aborted;)await new Promise(C=>setTimeout(C,Ft));b.signal.aborted||S({hasEnded:!0})})(),
()=>b.abort()},[e,n,s,l]);let d=()=>{i({}),c(b=>b+1)};return{...a.key===n&&a,retry:d}}function j(e,t){let[o,r]=he({isBusy:!1});return{...o,run:a=>{o.isBusy||(r(
{isBusy:!0}),ze(e,a).then(i=>{r({isBusy:!1,failure:"failure"in i?i.failure:void 0}),"done"in i&&t(i.done)}))}}}var At=new Intl.NumberFormat("en",{maximumFractionDigits:0});function p(e){return e==null?"\u2013":At.format(e||0)}function V(e,t){return`${p(e)} ${t}${e===1?"":
"s"}`}function I(e){return e==null?"\u2013":`${e>0&&e<10?e.toFixed(1):p(e)}/s`}function U(e){if(e==null)return"\u2013";let t=Math.min(4,Math.floor(Math.log2(Math.
max(e,1))/10));return`${(e/1024**t).toFixed(t&&1)} ${["B","KiB","MiB","GiB","TiB"][t]}`}function oe(e){if(e==null)return"\u2013";let t=Math.round(e/1e3);return t<
100?`${t} s`:t<6e3?`${Math.round(t/60)} min`:t<172800?`${(t/3600).toFixed(1)} h`:`${p(t/86400)} days`}function le(e){let t=new Date(e);return Number.isNaN(t.getTime())?
String(e):t.toISOString()}function $e(e){return typeof e=="string"?new TextEncoder().encode(e):Uint8Array.from(atob(e.base64),t=>t.charCodeAt(0))}function Le(e){
return Array.from(e,t=>t.toString(16).padStart(2,"0")).join(" ")}import{useEffect as Je,useRef as Qe}from"./libraries.js";import It from"./libraries.js";import{jsx as ge,jsxs as Wt}from"./libraries.js";var Ye=["#3d7be8","#d9822b"],Ze={stroke:"#7d8590",grid:{stroke:"#7d859030",width:1},ticks:{show:!1}},Bt=new Intl.
NumberFormat("en",{notation:"compact",maximumSignificantDigits:3}),et=170,Gt=30;function ce({values:e}){let t=e.slice(-Gt).filter(n=>n!==null),o=Math.max(1,...t),
r=t.map((n,a)=>`${90*a/(t.length-1||1)},${19-18*n/o}`);return ge("svg",{class:"spark",viewBox:"0 0 90 20","aria-hidden":"true",children:ge("polyline",{points:r.
join(" ")})})}function re({title:e,lines:t}){let[o,r]=[Qe(null),Qe(null)];return Je(()=>{let n=o.current;if(!n)return;let a=Object.keys(t).map((u,d)=>({label:u,
stroke:Ye[d],fill:`${Ye[d]}18`,width:2,points:{show:!1},value:(b,S)=>p(S)})),i=u=>u===null?"\u2013":new Date(1e3*u).toLocaleTimeString("en-GB"),s={width:n.clientWidth,
height:et,series:[{value:(u,d)=>i(d)},...a],axes:[{...Ze,space:90,size:28,incrs:[1,2,5,10,15,30,60,300,900,3600,21600],values:(u,d)=>d.map(i)},{...Ze,values:(u,d)=>d.
map(b=>Bt.format(b))}],scales:{x:{range:()=>[Math.min(A[0]??0,(A.at(-1)??0)-20),A.at(-1)??0]},y:{range:(u,d,b)=>[0,Math.max(1,1.1*b)]}},cursor:{drag:{x:!1},y:!1}},
c=r.current=new It(s,[[]],n),l=new ResizeObserver(()=>c.setSize({width:n.clientWidth,height:et}));return l.observe(n),()=>{l.disconnect(),c.destroy()}},[]),Je(()=>r.
current?.setData([[...A],...Object.values(t).map(n=>[...n])])),Wt("figure",{class:"card",children:[ge("figcaption",{children:e}),ge("div",{ref:o,role:"img","ari\
a-label":e})]})}import{Fragment as jt,jsx as R,jsxs as be}from"./libraries.js";var Ut={denied:"Denied",not_found:"Not found",other:"Failed",disconnected:"Disconnected",token:"N\
o valid token"};function ve({children:e}){return R("p",{class:"empty",children:R(ne,{text:e})})}function ne({text:e}){return R("bdi",{children:e.split(/`([^`]+)`/).
map((t,o)=>o%2?R("code",{children:t}):t)})}function ue({failure:e,children:t}){return e?be("div",{class:"alert",role:"alert",children:[R("strong",{children:Ut[e.
kind]})," ",R(ne,{text:e.message}),e.hint&&R("div",{class:"faint",children:R(ne,{text:e.hint})}),t]}):null}function O({watched:{data:e,failure:t,hasEnded:o,retry:r},
isFrame:n,children:a}){let i=t?.kind==="disconnected"&&!n&&!o,s=t&&o?void 0:e;return be(jt,{children:[R(ue,{failure:i?void 0:t,children:o?R("button",{onClick:r,
children:"Try again"}):be("div",{class:"faint",children:["Trying again.",s&&" What is shown is out of date."]})}),s!==void 0&&R("div",{class:t&&!i?"stale":void 0,
children:a(s)}),s===void 0&&!t&&R("p",{class:"empty",role:"status",children:"Loading\u2026"})]})}var Ht={alive:"ok",stable:"ok",ok:"ok",live:"ok",paused:"warn",
waiting:"warn",suspect:"warn",draining:"warn",rebalancing:"warn",warn:"warn",dead:"fail",fail:"fail"};function H({state:e}){return R("span",{class:`badge ${Ht[e]??
""}`,children:e})}function q({of:e}){return R("dl",{class:"figures",children:Object.entries(e).map(([t,o])=>be("div",{children:[R("dt",{children:t}),R("dd",{children:o})]}))})}import{useState as tt}from"./libraries.js";import{jsx as G,jsxs as we}from"./libraries.js";var ye=100,qt=new Intl.Collator("en",{numeric:!0});function y(e,t,o=p){return{title:e,cell:r=>o(t(r)),sort:t,class:"\
number"}}function Kt(e,t){return typeof e=="string"&&typeof t=="string"?qt.compare(e,t):Number(e??-1)-Number(t??-1)}function k({name:e,rows:t,columns:o,id:r,empty:n}){
let[a,i]=tt({title:"",sign:1}),[s,c]=tt(0);if(t.length===0)return G(ve,{children:n});let l=o.find(v=>v.title===a.title)?.sort,u=l?t.toSorted((v,W)=>a.sign*Kt(l(
v),l(W))):t,d=Math.min(s,Math.floor((t.length-1)/ye)),[b,S]=[d*ye,Math.min((d+1)*ye,t.length)],P=({title:v,class:W})=>{i({title:v,sign:v===a.title?-a.sign:W==="\
number"?-1:1}),c(0)},C=a.sign>0?"ascending":"descending";return we("div",{class:"table",children:[we("table",{"aria-label":e,children:[G("thead",{children:G("tr",
{children:o.map(v=>G("th",{class:v.class,"aria-sort":v.title===a.title?C:void 0,children:v.sort?G("button",{onClick:()=>P(v),children:v.title}):v.title}))})}),G(
"tbody",{children:u.slice(b,S).map(v=>G("tr",{children:o.map(W=>G("td",{class:W.class,children:W.cell(v)}))},r(v)))})]}),t.length>ye&&we("div",{class:"bar pages",
children:[we("span",{class:"faint",children:[p(b+1)," to ",p(S)," of ",p(t.length)]}),G("button",{disabled:d===0,onClick:()=>c(d-1),children:"Previous"}),G("but\
ton",{disabled:S===t.length,onClick:()=>c(d+1),children:"Next"})]})]})}import{Fragment as Ee,jsx as f,jsxs as $}from"./libraries.js";function zt({broker:e,disk:t}){return $("article",{class:`card broker ${e.state}`,"aria-label":e.name,
children:[$("div",{class:"bar",children:[f("h4",{class:"grow",children:e.name}),e.controller&&f("span",{class:"badge",children:"controller"}),f(H,{state:e.state})]}),
f("div",{class:"faint mono",children:e.address}),$("div",{children:["leads ",p(e.leads)," of ",V(e.replicas,"replica")]}),t&&f("progress",{"aria-label":"Disk in\
 use",value:t.total_bytes-t.available_bytes,max:t.total_bytes}),f("div",{class:"faint",children:t?`${U(t.available_bytes)} free of ${U(t.total_bytes)}`:"disk un\
known"})]})}function ot({checks:e}){return f("ul",{class:"checks",children:e.map(t=>$("li",{children:[f(H,{state:t.status}),$("div",{children:[f("strong",{children:t.
check})," ",t.subject,": ",f(ne,{text:t.message}),t.advice&&$("div",{class:"faint",children:["What to do: ",f(ne,{text:t.advice})]})]})]}))})}function Xt({checks:e}){
let t=o=>e.filter(r=>r.status===o);return $("section",{"aria-label":"Findings",class:"card",children:[f(ot,{checks:[...t("fail"),...t("warn")]}),$("details",{children:[
$("summary",{children:[p(t("ok").length)," of ",V(e.length,"check")," are ok"]}),f(ot,{checks:t("ok")})]})]})}function rt({partition:e}){return Number(e.startsWith(
"__"))}function Jt({partition:{led:e,behind:t,copies:o}}){return $(Ee,{children:[!e&&f("div",{children:"has no leader"}),t.length>0&&$("div",{children:["not in-\
sync: ",t.join(", ")]}),o.map(r=>$("div",{class:"bar",children:[f("progress",{"aria-label":`Copy to ${r.broker}`,value:r.copied_bytes,max:r.total_bytes||1}),U(r.
copied_bytes)," of ",U(r.total_bytes)," copied to ",r.broker]}))]})}function nt({overview:e}){let t=x("cluster",{}),o=e.brokers.toSorted((a,i)=>a.name.localeCompare(
i.name,"en",{numeric:!0})),r=[...new Set(o.map(a=>a.rack))].sort(),n=o.filter(a=>a.state!=="dead"&&a.state!=="suspect");return $(Ee,{children:[f("h1",{children:"\
Cluster"}),f(q,{of:{"Brokers alive":o.length>0?`${n.length} of ${o.length}`:p(null),Topics:p(e.topics.length),Groups:p(e.groups.length||(e.trouble.length>0?null:
0)),Written:I(e.in_per_s),Committed:I(e.out_per_s)}}),f("h2",{children:"Brokers"}),f("div",{class:"racks",children:r.map(a=>$("section",{"aria-label":`Rack ${a}`,
children:[r.some(Boolean)&&f("h3",{children:a?`Rack ${a}`:"No rack"}),f("div",{class:"brokers",children:o.filter(i=>i.rack===a).map(i=>f(zt,{broker:i,disk:t.data?.
disks[i.id]},i.id))})]}))}),f(O,{watched:t,children:({checks:a,unsettled:i})=>$(Ee,{children:[f("h2",{children:"Findings"}),f(Xt,{checks:a}),f("h2",{children:"M\
oves and replicas"}),f(k,{name:"Moves and replicas",rows:i.toSorted((s,c)=>c.copies.length-s.copies.length||rt(s)-rt(c)),id:s=>s.partition,empty:"No replica is \
reported as moving or behind.",columns:[{title:"Partition",cell:s=>s.partition,sort:s=>s.partition},{title:"State",cell:s=>f(Jt,{partition:s})}]})]})}),f("h2",{
children:"Traffic"}),f(re,{title:"Records a second",lines:{written:L("in cluster"),committed:L("out cluster")}})]})}import{useState as ao}from"./libraries.js";import{useLayoutEffect as Qt,useRef as Yt,useState as it}from"./libraries.js";function De(){let[e="",t]=location.hash.replace(/^#\/?/,"").split("?");try{return{path:e.split("/").map(decodeURIComponent),query:new URLSearchParams(t)}}catch{
return{path:[e],query:new URLSearchParams}}}function w(e,t={}){let o=new URLSearchParams(Object.entries(t).filter(([,r])=>r)).toString();return`#/${e.map(encodeURIComponent).
join("/")}${o&&`?${o}`}`}function ie(e){return w(["topics",e.topic,"records",e.partition,e.offset])}import{Fragment as st,jsx as B,jsxs as J}from"./libraries.js";function Q({title:e,action:t,isReady:o=!0,isDangerous:r,changing:n,onSubmit:a,onClose:i,children:s}){
let c=Yt(null);return Qt(()=>{let u=c.current;return u?.showModal(),()=>u?.close()},[]),B("dialog",{ref:c,onClose:()=>n?.isBusy?c.current?.showModal():i(),"aria\
-label":e,children:J("form",{onSubmit:u=>{u.preventDefault(),a()},children:[B("h2",{children:e}),s,B(ue,{failure:n?.failure}),J("div",{class:"bar end",children:[
B("button",{type:"button",disabled:n?.isBusy,onClick:i,children:"Cancel"}),B("button",{class:r?"danger":"primary",disabled:!o||n?.isBusy,children:n?.isBusy?"Wor\
king\u2026":t})]})]})})}function K({label:e,children:t}){let[o,r]=it(!1);return J(st,{children:[B("button",{onClick:()=>r(!0),children:e}),o&&t(()=>r(!1))]})}function D({
label:e,onInput:t,rows:o,...r}){return J("label",{children:[B("span",{children:e}),B(o?"textarea":"input",{...r,rows:o,autocomplete:"off",spellcheck:!1,onInput:i=>t(
i.currentTarget.value)})]})}function Fe({name:e,...t}){return B(D,{label:J(st,{children:["Type ",B("code",{children:e})," to confirm"]}),...t})}function Se({kind:e,
name:t,onClose:o}){let[r,n]=it(""),a=j(`delete_${e}`,()=>location.assign(w([`${e}s`])));return J(Q,{title:`Delete ${e}`,action:"Delete",isDangerous:!0,isReady:r===
t,changing:a,onSubmit:()=>a.run(e==="topic"?{topic:t,confirm:r}:{group:t,confirm:r}),onClose:o,children:[J("p",{children:[e==="topic"?"All its records are delet\
ed.":"Its committed offsets are deleted."," This cannot be undone."]}),B(Fe,{name:t,value:r,onInput:n})]})}import{useState as Zt}from"./libraries.js";import{Fragment as to,jsx as Me,jsxs as ke}from"./libraries.js";var eo=10;function Ne({title:e,rows:t,trouble:o,children:r}){let[n,a]=Zt(""),i=`Search ${e.toLowerCase()}`;
return ke(to,{children:[ke("div",{class:"bar title",children:[Me("h1",{class:"grow",children:e}),Me("input",{type:"search","aria-label":i,placeholder:"Search",value:n,
onInput:s=>a(s.currentTarget.value)})]}),o.length>0&&ke("details",{class:"note",children:[ke("summary",{children:["Figures may be missing: ",V(o.length,"problem")]}),
o.slice(0,eo).map(s=>Me("div",{children:s}))]}),r(t.filter(s=>s.name.toLowerCase().includes(n.trim().toLowerCase())))]})}import{Fragment as ro,jsx as Y,jsxs as no}from"./libraries.js";function Ae(e){return e===1/0?"not falling":e===0?"caught up":oe(e)}var oo=[{title:"Group",sort:e=>e.
name,cell:e=>no(ro,{children:[Y("a",{href:w(["groups",e.name]),children:e.name})," ",e.is_queue&&Y("span",{class:"badge",children:"queue"})]})},{title:"State",sort:e=>e.
state,cell:e=>Y(H,{state:e.state})},y("Members",e=>e.members),y("Lag",e=>e.lag),{title:"",class:"tight",cell:e=>Y(ce,{values:L(`lag group ${e.name}`)})},y("Lag \
in time",e=>e.lag_ms,oe),y("Gone in",e=>fe(e.name),Ae)];function Ie({rows:e,empty:t}){return Y(k,{name:"Groups",rows:e,columns:oo,id:o=>o.name,empty:t})}function at({
overview:{groups:e,trouble:t}}){let o=e.length>0?"No group matches.":"There is no group or queue that you may see.";return Y(Ne,{title:"Groups and queues",rows:e,
trouble:t,children:r=>Y(Ie,{rows:r,empty:o})})}import{useEffect as io,useState as Ce}from"./libraries.js";import{jsx as z,jsxs as Te}from"./libraries.js";function so({from:e,to:t,clamped:o}){let r=e===null||t===null?null:t-e,n=r===null?"":r>0?`skips ${p(r)}`:r<0?`re\
peats ${p(-r)}`:"same offset";return o?`${n} (nearest offset)`:n}function lt({group:e,topics:t,isQueue:o,onClose:r}){let[n,a]=Ce({to:"start",topic:""}),[i,s]=Ce(
!1),[c,l]=Ce(""),[u,d]=Ce(!1),b=x("reset_plan",i?{group:e,to:n.to.trim(),topic:n.topic||null}:null,{once:!0}),S=j("reset",r),P=b.data?.moves,C=P?.some(T=>T.member!==
null)??!1,v=T=>{a({...n,...T}),s(!1),l(""),d(!1),b.retry()};return io(()=>S.failure&&v({}),[S.failure]),Te(Q,{title:"Reset offsets",action:P?"Reset":"Show the p\
lan",isDangerous:!!P,isReady:!P||c===e&&(u||!C),changing:S,onSubmit:()=>{if(!P)return s(!0);S.run({group:e,moves:P.filter(T=>T.topic!==null),force:u&&C,confirm:c})},
onClose:r,children:[z(D,{label:"To: start, end, an offset, +N, -N, @-1h or @2026-01-31",value:n.to,onInput:T=>v({to:T})}),Te("label",{children:[z("span",{children:"\
Topic"}),Te("select",{value:n.topic,onChange:T=>v({topic:T.currentTarget.value}),children:[z("option",{value:"",children:"all that it reads"}),t.map(T=>z("optio\
n",{value:T,children:T}))]})]}),i&&z(O,{watched:b,children:({moves:T})=>z(k,{name:"Plan",rows:T,id:E=>`${E.topic}/${E.partition}`,empty:"There is nothing to res\
et.",columns:[{title:"Partition",cell:E=>`${E.topic}/${E.partition}`},y("From",E=>E.from),y("To",E=>E.to),{title:"Effect",cell:E=>o?"repeats all from there on, \
also finished ones":so(E)}]})}),C&&Te("label",{class:"check",children:[z("input",{type:"checkbox",checked:u,onChange:T=>d(T.currentTarget.checked)}),"Members ar\
e running: restart them at the new offsets"]}),P&&z(Fe,{name:e,value:c,onInput:l})]})}import{Fragment as Be,jsx as g,jsxs as pe}from"./libraries.js";var ct=e=>g("code",{children:e?.slice(0,8)});function lo({group:e}){return g(k,{name:"Members",rows:e.
members,id:t=>t.id,empty:"No member is running.",columns:[{title:"Member",cell:t=>ct(t.id)},{title:"Client",sort:t=>t.client,cell:t=>g("bdi",{children:t.client})},
{title:"Instance",sort:t=>t.instance,cell:t=>g("bdi",{children:t.instance})},{title:"Holds",cell:t=>t.held===void 0?t.claims.join(", ")||"nothing":V(t.held,"rec\
ord")}]})}function co({group:e}){let t=o=>`${o.topic??o.topic_id}/${o.partition}`;return g(k,{name:"Partitions",rows:e.partitions,id:o=>`${o.topic_id}/${o.partition}`,
empty:"The group has no partitions.",columns:[{title:"Partition",sort:t,cell:o=>{let r={partition:`${o.partition}`,from:`${o.committed??"start"}`};return o.topic?
g("a",{href:w(["topics",o.topic,"records"],r),children:t(o)}):`${t(o)} (deleted)`}},y("Committed",o=>o.committed),y("End",o=>o.high_watermark),y("Lag",o=>o.lag),
y("Lag in time",o=>o.lag_ms,oe),{title:e.queue?"Watched by":"Member",cell:o=>ct(o.member)}]})}function uo({topics:e}){let t=e.filter(n=>/dead|dl[qt]|fail/i.test(
n)),[o,r]=ao(t[0]??e[0]??"");return pe("div",{class:"bar",children:[g("select",{"aria-label":"Topic of dead letters",value:o,onChange:n=>r(n.currentTarget.value),
children:[...new Set([...t,...e])].map(n=>g("option",{value:n,children:n}))}),g("a",{class:"button",href:w(["topics",o,"dead-letters"]),children:"Show dead lett\
ers"})]})}function ut({name:e,overview:t}){let o=x("group",{group:e}),r=t.groups.find(c=>c.name===e),{state:n,queue:a,partitions:i=[]}=o.data??{},s=[...new Set(
i.flatMap(c=>c.topic??[]))];return pe(Be,{children:[pe("div",{class:"bar title",children:[g("h1",{children:e}),a&&g("span",{class:"badge",children:"queue"}),n&&
g(H,{state:n}),g("span",{class:"grow"}),!t.read_only&&n&&pe(Be,{children:[g(K,{label:"Reset offsets",children:c=>g(lt,{group:e,topics:s,isQueue:!!a,onClose:c})}),
g(K,{label:"Delete group",children:c=>g(Se,{kind:"group",name:e,onClose:c})})]})]}),g(O,{watched:o,children:c=>pe(Be,{children:[g(q,{of:{Lag:p(r?.lag),"Lag in t\
ime":oe(r?.lag_ms),"Gone in":Ae(fe(e)),Committed:I(r?.out_per_s),...a&&{Held:p(a.held),Delayed:p(a.delayed),Suspects:p(a.suspects)}}}),g(re,{title:"Lag in recor\
ds",lines:{lag:L(`lag group ${e}`)}}),g("h2",{children:"Members"}),g(lo,{group:c}),g("h2",{children:"Partitions"}),g(co,{group:c}),g("h2",{children:"Dead letter\
s"}),g(uo,{topics:t.topics.map(l=>l.name)})]})})]})}import{useState as dt}from"./libraries.js";import{Fragment as pt,jsx as X,jsxs as Z}from"./libraries.js";function Ge({causes:e}){return V(e.reduce((t,o)=>t+o.records,0),"dead letter")}function po({topic:e,
plan:t,onDone:o,onClose:r}){let[n,a]=dt(""),i=j("redrive",o);return Z(Q,{title:"Redrive",action:"Redrive",changing:i,onSubmit:()=>i.run({topic:e,to:n.trim()||null}),
onClose:r,children:[Z("p",{children:["This writes ",Ge(t)," back, and any that have come since. All groups of their topics see them again. It goes on if you clo\
se this tab."]}),X(D,{label:"To topic",placeholder:"where each came from",value:n,onInput:a})]})}function mt({topic:e,isReadOnly:t}){let o=x("dead_letters",{topic:e},
{once:!0}),[r,n]=dt(),a=i=>{n(i),o.retry()};return Z(pt,{children:[r&&Z("p",{class:"note ok",role:"status",children:["Wrote ",Ge(r)," back."]}),X(O,{watched:o,children:i=>Z(
pt,{children:[Z("div",{class:"bar status",children:[Z("span",{class:"grow faint",children:[Ge(i)," to redrive",i.skipped>0&&`, beside ${V(i.skipped,"other recor\
d")}`,"."]}),X("a",{class:"button",href:w(["topics",e,"records"]),children:"Show the records"}),!t&&i.causes.length>0&&X(K,{label:"Redrive",children:s=>X(po,{topic:e,
plan:i,onDone:a,onClose:s})})]}),X(k,{name:"Dead letters",rows:i.causes,id:s=>`${s.topic} ${s.error}`,empty:"No dead letter waits in this topic.",columns:[{title:"\
From topic",sort:s=>s.topic,cell:s=>X("a",{href:w(["topics",s.topic]),children:s.topic})},y("Records",s=>s.records),{title:"Error",sort:s=>s.error,cell:s=>X("bd\
i",{children:s.error})}]})]})})]})}import{useState as mo}from"./libraries.js";import{jsx as xe,jsxs as ho}from"./libraries.js";function fo(e){let t=e.indexOf("=");return t<0?{name:e,value:null}:{name:e.slice(0,t),value:e.slice(t+1)}}function ft({
topic:e,onClose:t}){let[o,r]=mo({key:"",value:"",headers:"",partition:""}),n=j("produce",({partition:i,offset:s})=>{t(),s!==null&&location.assign(ie({topic:e,partition:i,
offset:s}))}),a={key:o.key||null,value:o.value,headers:o.headers.split(`
`).filter(Boolean).map(fo),partition:o.partition?Number(o.partition):null};return ho(Q,{title:"Produce a record",action:"Produce",changing:n,onSubmit:()=>n.run(
{topic:e,record:a}),onClose:t,children:[xe(D,{label:"Key",placeholder:"none",value:o.key,onInput:i=>r({...o,key:i})}),xe(D,{label:"Value",rows:6,value:o.value,onInput:i=>r(
{...o,value:i})}),xe(D,{label:"Headers",rows:2,placeholder:"name=value, one on each line",value:o.headers,onInput:i=>r({...o,headers:i})}),xe(D,{label:"Partitio\
n",placeholder:"a number; by its key if empty",pattern:"\\d{1,9}",value:o.partition,onInput:i=>r({...o,partition:i})})]})}import{useMemo as ht,useState as Ve}from"./libraries.js";import{Fragment as yo,jsx as _,jsxs as ee}from"./libraries.js";var gt=200,go=4096;function te({bytes:e}){return e===null||e===""?_("i",{class:"faint",children:e===
null?"none":"empty"}):typeof e=="string"?_("bdi",{class:"mono",children:e}):_("span",{class:"mono binary",children:Le($e(e))})}var de=class{constructor(t){this.
source=t}source};function bo(e){let t=(o,r,n)=>typeof r=="number"&&n?.source?new de(n.source):r;try{return/^\s*[[{]/.test(e)?JSON.parse(e,t):void 0}catch{return}}
function bt({name:e,value:t,depth:o}){let r=typeof t!="object"||t===null||t instanceof de,n=r?[]:Object.entries(t),[a,i]=Ve(o===0||o<3&&n.length<=12),[s,c]=Ve(gt),
l=e!==void 0&&ee("bdi",{class:"name",children:[e,": "]});return r?ee("div",{children:[l,_("bdi",{class:typeof t=="string"?"string":"literal",children:t instanceof
de?t.source:JSON.stringify(t)})]}):ee("details",{open:a,onToggle:u=>i(u.currentTarget.open),children:[ee("summary",{children:[l,_("span",{class:"faint",children:Array.
isArray(t)?`[${p(n.length)}]`:`{${p(n.length)}}`})]}),a&&n.slice(0,s).map(([u,d])=>_(bt,{name:u,value:d,depth:o+1})),n.length>s&&_("button",{onClick:()=>c(s+gt),
children:"Show more"})]})}function vo({bytes:e}){let[t,o]=Ve(go),r=[];for(let n=0;n<Math.min(t,e.length);n+=16){let a=e.subarray(n,n+16),i=String.fromCharCode(...a).
replace(/[^ -~]/g,".");r.push(`${n.toString(16).padStart(6,"0")}  ${Le(a).padEnd(47)}  ${i}`)}return ee(yo,{children:[_("pre",{children:r.join(`
`)}),e.length>t&&_("button",{onClick:()=>o(4*t),children:"Show more"})]})}function We({title:e,bytes:t}){let o=ht(()=>typeof t=="string"?bo(t):void 0,[t]),r=ht(
()=>$e(t??""),[t]),n=[...o?["Tree"]:[],...typeof t=="string"?["Text"]:[],"Hex"],[a,i]=Ve(n[0]);return ee("section",{"aria-label":e,children:[ee("div",{class:"ba\
r",children:[_("h2",{children:e}),_("span",{class:"faint grow",children:r.length>0&&U(r.length)}),r.length>0&&n.map(s=>_("button",{"aria-pressed":s===a,onClick:()=>i(
s),children:s}))]}),_("div",{class:"card mono bytes",children:r.length===0?_(te,{bytes:t}):a==="Tree"?_(bt,{value:o,depth:0}):a==="Text"&&typeof t=="string"?_("\
pre",{children:t}):_(vo,{bytes:r})})]})}import{Fragment as wo,jsx as F,jsxs as Ue}from"./libraries.js";function vt(e){let t=x("record",e,{once:!0}),o=w(["topics",e.topic,"records"],{partition:`${e.partition}`,
from:`${e.offset}`});return F(O,{watched:t,children:({key:r,value:n,headers:a,dead_letter:i,timestamp_ms:s,broker_time_ms:c})=>Ue(wo,{children:[F(q,{of:{Partition:e.
partition,Offset:F("a",{href:o,children:e.offset}),Stored:F("small",{children:le(c)}),"Producer's timestamp":F("small",{children:le(s)})}}),i&&Ue("p",{class:"no\
te",children:["Dead letter of"," ",Ue("a",{href:ie(i),children:[i.topic," ",i.partition," / ",i.offset]})," ","after ",V(i.attempts,"attempt"),": ",F("bdi",{children:i.
error})]}),F(We,{title:"Key",bytes:r}),F(We,{title:"Value",bytes:n}),F("h2",{children:"Headers"}),F(k,{name:"Headers",rows:[...a.entries()],id:([l])=>l,empty:"T\
he record has no headers.",columns:[{title:"Name",cell:([,l])=>F(te,{bytes:l.name})},{title:"Value",cell:([,l])=>F(te,{bytes:l.value})}]})]})})}import{useState as se}from"./libraries.js";import{Fragment as Nt,jsx as m,jsxs as M}from"./libraries.js";var So=100;function wt({rows:e,empty:t}){let o=n=>`${n.partition} / ${n.offset}`,r={title:"Error",
class:"wide",cell:n=>m("bdi",{children:n.dead_letter?.error})};return m(k,{name:"Records",rows:e,id:o,empty:t,columns:[{title:"Partition / offset",class:"tight",
cell:n=>m("a",{href:ie(n),children:o(n)})},{title:"Stored",class:"tight",cell:n=>m("span",{class:"faint",children:le(n.broker_time_ms)})},{title:"Key",class:"ti\
ght",cell:n=>m("div",{class:"key",children:m(te,{bytes:n.key})})},{title:"Value",class:"wide",cell:n=>m(te,{bytes:n.value})},...e.some(n=>n.dead_letter)?[r]:[],
{title:"Size",class:"number",cell:n=>U(n.value_bytes)}]})}function St({reason:e}){return e?M("p",{class:"note",children:["Waiting: ",e]}):null}var yt={rows:[],skipped:0,
count:0};function ko(e){let[t,o]=se(yt),[r,n]=se(),i=x("tail",e,{each:({records:s,skipped:c,is_first:l})=>o(u=>{let d=l?yt:u,b=[...s.toReversed(),...d.rows].sort(
(P,C)=>C.broker_time_ms-P.broker_time_ms),S=u.count+c+(l?0:s.length);return{rows:b.slice(0,So),skipped:d.skipped+c,count:S}})});return m(O,{watched:i,children:({
waiting:s})=>M(Nt,{children:[M("div",{class:"bar status",children:[m(H,{state:r?"paused":s||i.failure?"waiting":"live"}),M("span",{class:"grow faint",children:[
r?`New since the pause: ${V(t.count-r.count,"record")}.`:"Newest first.",!r&&t.skipped>0&&` Skipped ${V(t.skipped,"record")} that came too fast to show.`]}),m("\
button",{onClick:()=>n(r?void 0:t),children:r?"Resume":"Pause"})]}),m(St,{reason:s}),m(wt,{rows:(r??t).rows,empty:"No records yet. New ones appear here."})]})})}
function No(e){return Array.from(e.matchAll(/(\d+):(\d+)/g),([,t,o])=>[Number(t),Number(o)])}function Co({onNext:e,...t}){let[o,r]=se(!1),[n,a]=se(),i=C=>a(v=>{
let W=[...v?.records??[],...C.records];return{...C,records:W.sort((T,E)=>T.broker_time_ms-E.broker_time_ms)}}),{failure:s,hasEnded:c}=x("scan",o?null:t,{once:!0,
each:i}),{records:l=[],scanned:u=0,total:d=0,next:b}=n??{},S=!o&&!c&&!s,P=t.search?`Found ${V(l.length,"record")} in ${p(u)} of ${p(d)}${t.next?" further ones":
""}`:V(l.length,"record");return M(Nt,{children:[m(ue,{failure:s}),(n||!s)&&M("div",{class:"bar status",children:[S&&m("progress",{"aria-label":"Progress",value:u,
max:d||1}),m("span",{class:"grow faint",role:"status",children:o?`Cancelled. ${P}`:n?P:"Loading\u2026"}),S&&m("button",{onClick:()=>r(!0),children:"Cancel"}),b&&
m("button",{onClick:()=>e(b),children:t.search?"Search on":"Later records"})]}),m(St,{reason:S?n?.waiting:null}),(l.length>0||c&&!s)&&m(wt,{rows:l,empty:t.search?
"No record matches.":"There are no records from there on."})]})}function To({topic:e,query:t,partitions:o,onRepeat:r}){let[n,a]=se({partition:"",from:"",in:"key",
text:"",...Object.fromEntries(t)});return M("form",{class:"bar question",onSubmit:s=>{s.preventDefault();let c=n.from.trim().replace(/^\d{4}-/,"@$&")||(n.text?"":
"start"),l=w(["topics",e,"records"],{...n,at:"",from:c,in:n.text&&n.in});l===location.hash?r():location.assign(l)},children:[M("label",{children:[m("span",{children:"\
Partition"}),M("select",{value:n.partition,onChange:s=>a({...n,partition:s.currentTarget.value}),children:[m("option",{value:"",children:"all"}),Array.from({length:o},
(s,c)=>m("option",{value:`${c}`,children:c}))]})]}),m(D,{label:"From offset or time",placeholder:"1200, -10, @-1h, @2026-01-31",value:n.from,onInput:s=>a({...n,
from:s})}),M("label",{children:[m("span",{children:"Search by"}),M("select",{value:n.in,onChange:s=>a({...n,in:s.currentTarget.value}),children:[m("option",{value:"\
key",children:"whole key"}),m("option",{value:"text",children:"text anywhere"})]})]}),m(D,{label:"Search for",value:n.text,onInput:s=>a({...n,text:s})}),m("butt\
on",{class:"primary",children:"Find"}),m("a",{class:"button",href:w(["topics",e,"records"],{partition:n.partition}),children:"Live tail"})]})}function kt({topic:e,
query:t,partitions:o}){let[r,n]=se(0),[a,i,s]=[t.get("partition"),t.get("from"),t.get("text")],c=t.get("at"),l=b=>location.assign(w(["topics",e,"records"],{...Object.
fromEntries(t),at:b.map(S=>S.join(":")).join()})),u={topic:e,partition:a?Number(a):null},d=s?{in:t.get("in")==="text"?"text":"key",text:s}:null;return M("div",{
children:[m(To,{topic:e,query:t,partitions:o,onRepeat:()=>n(r+1)}),i||d?m(Co,{...u,from:i??"start",search:d,next:c?No(c):null,onNext:l},r):m(ko,{...u})]},t.toString())}import{Fragment as je,jsx as h,jsxs as ae}from"./libraries.js";var xo={"":"Overview",records:"Records","dead-letters":"Dead letters"};function He({log_start_offset:e,
high_watermark:t}){return e===null||t===null?null:t-e}function Vo({partition:e}){return ae("div",{class:"bar",children:[e.leader===null&&h("span",{class:"badge \
fail",children:"no leader"}),e.replicas.map(t=>{let o=t.state==="dead"?"dead":t.role!=="voter"?t.role:t.in_step===!1?"behind":"",r=o||(t.broker===e.leader?"lead\
er":"");return ae("span",{class:`badge ${o==="dead"?"fail":o?"warn":r&&"ok"}`,children:[t.name||t.address||t.broker,r&&` \xB7 ${r}`]})})]})}function _o({name:e,
overview:t}){let o=x("topic",{topic:e}),r=t.topics.find(n=>n.name===e);return h(O,{watched:o,children:({partitions:n,settings:a})=>{let i=n.map(He).filter(l=>l!==
null),[s,c]=[Math.max(0,...i),i.reduce((l,u)=>l+u,0)];return ae(je,{children:[h(q,{of:{Records:p(i.length>0?c:null),Partitions:p(n.length),"Skew (largest to mea\
n)":c>0?`${(s*i.length/c).toFixed(2)}\xD7`:p(null),Written:I(r?.in_per_s),Committed:I(r?.out_per_s)}}),h(re,{title:"Records a second",lines:{written:L(`in topic\
 ${e}`),committed:L(`out topic ${e}`)}}),h("h2",{children:"Partitions"}),h(k,{name:"Partitions",rows:n,id:l=>l.partition,empty:"There are none.",columns:[{title:"\
Partition",sort:l=>l.partition,cell:l=>h("a",{href:w(["topics",e,"records"],{partition:`${l.partition}`}),children:l.partition})},y("Start",l=>l.log_start_offset),
y("End",l=>l.high_watermark),y("Records",He),{title:"Share",cell:l=>h("progress",{"aria-label":"Share",value:He(l)??0,max:s||1})},{title:"Replicas",cell:l=>h(Vo,
{partition:l})}]}),h("h2",{children:"Groups"}),h(Ie,{rows:t.groups.filter(l=>l.topics.includes(e)),empty:"No group reads this topic."}),h("h2",{children:"Settin\
gs"}),h(k,{name:"Settings",rows:a,id:l=>l.name,empty:"The topic has none of its own, and you may not see the defaults.",columns:[{title:"Setting",cell:l=>h("cod\
e",{children:l.name})},{title:"Value",cell:l=>h("code",{children:l.value})},{title:"Source",cell:l=>h("span",{class:l.source==="default"?"faint":"",children:l.source})}]})]})}})}
function Ct({name:e,route:t,overview:o}){let[,,r="",n,a]=t.path;return ae(je,{children:[ae("div",{class:"bar title",children:[h("h1",{class:"grow",children:e}),
!o.read_only&&o.topics.some(i=>i.name===e)&&ae(je,{children:[h(K,{label:"Produce a record",children:i=>h(ft,{topic:e,onClose:i})}),h(K,{label:"Delete topic",children:i=>h(
Se,{kind:"topic",name:e,onClose:i})})]})]}),h("nav",{class:"tabs","aria-label":"Topic",children:Object.entries(xo).map(([i,s])=>h("a",{href:w(["topics",e,i]),"a\
ria-current":i===r?"page":void 0,children:s}))}),r==="records"?/^\d+\/\d+$/.test(`${n}/${a}`)?h(vt,{topic:e,partition:Number(n),offset:Number(a)},t.path.join()):
h(kt,{topic:e,query:t.query,partitions:o.topics.find(i=>i.name===e)?.partitions??0}):r==="dead-letters"?h(mt,{topic:e,isReadOnly:o.read_only}):h(_o,{name:e,overview:o})]})}import{Fragment as Ro,jsx as me,jsxs as Tt}from"./libraries.js";var Po=[{title:"Topic",sort:e=>e.name,cell:e=>Tt(Ro,{children:[me("a",{href:w(["topics",e.name]),
children:e.name})," ",e.leaderless>0&&Tt("span",{class:"badge fail",children:[p(e.leaderless)," without a leader"]})]})},y("Partitions",e=>e.partitions),y("Reco\
rds",e=>e.records),y("Written",e=>e.in_per_s,I),{title:"",class:"tight",cell:e=>me(ce,{values:L(`in topic ${e.name}`)})},y("Committed",e=>e.out_per_s,I),{title:"",
class:"tight",cell:e=>me(ce,{values:L(`out topic ${e.name}`)})},y("Largest lag",e=>e.lag)];function xt({overview:{topics:e,trouble:t}}){let o=e.length>0?"No top\
ic matches.":"There is no topic that you may see. `qute topic create NAME` makes one.";return me(Ne,{title:"Topics",rows:e,trouble:t,children:r=>me(k,{name:"Top\
ics",rows:r,columns:Po,id:n=>n.name,empty:o})})}import{Fragment as Ao,jsx as N,jsxs as _e}from"./libraries.js";var Eo={cluster:"Cluster",topics:"Topics",groups:"Groups"};function Do({route:e,overview:t}){let[
o,r]=e.path;return o==="topics"?r?N(Ct,{name:r,route:e,overview:t},r):N(xt,{overview:t}):o==="groups"?r?N(ut,{name:r,overview:t},r):N(at,{overview:t}):o==="clus\
ter"||!o?N(nt,{overview:t}):N(ve,{children:"There is no such page."})}function Fo(){let[e,t]=_t(localStorage.getItem("theme")??"light dark");return Vt(()=>{document.
documentElement.style.colorScheme=e,localStorage.setItem("theme",e)},[e]),_e("select",{"aria-label":"Theme",value:e,onChange:o=>t(o.currentTarget.value),children:[
N("option",{value:"light dark",children:"System"}),N("option",{value:"light",children:"Light"}),N("option",{value:"dark",children:"Dark"})]})}function Mo(){let[
e,t]=_t(De),o=Lo(null),r=x("overview",{},{each:Xe});return $o(()=>{addEventListener("hashchange",({oldURL:n})=>Re(n)?location.reload():t(De()))},[]),Vt(()=>{document.
title=`${e.path[1]??(e.path[0]||"cluster")} \xB7 Qute`,document.activeElement===document.body&&history.length>1&&o.current?.focus({preventScroll:!0})},[e]),_e(Ao,
{children:[_e("header",{children:[_e("strong",{class:"brand",children:[N("img",{src:"/icon.svg",alt:""})," Qute"]}),N("nav",{"aria-label":"Sections",children:Object.
entries(Eo).map(([n,a])=>N("a",{href:w([n]),"aria-current":(e.path[0]||"cluster")===n?"page":void 0,children:a}))}),N("span",{class:"faint target",children:r.data?.
target}),r.data?.principal&&N("span",{class:"badge",children:r.data.principal}),r.data?.read_only&&N("span",{class:"badge warn",children:"read-only"}),N(Fo,{})]}),
N("main",{ref:o,tabIndex:-1,children:N(O,{watched:r,isFrame:!0,children:n=>N(Do,{route:e,overview:n})})})]})}Re();Oo(N(Mo,{}),document.body.appendChild(document.
createElement("div")));
